<script>
  import { onMount } from "svelte";
  import { VERSION } from "../lib/version.js";

  let alive = $state(false);
  let Chart = $state();
  onMount(() => { alive = true; });
</script>

{#if alive}<p id="alive">client {VERSION}</p>{/if}
<button id="lazy" onclick={async () => (Chart = (await import("../lib/Chart.svelte")).default)}>Show the chart</button>
{#if Chart}<Chart />{/if}
<a id="go" href="/about">About</a>
