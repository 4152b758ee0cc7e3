<script>
  import { VERSION } from "./version.js";
</script>

<p id="loaded">chart {VERSION}</p>

<style>
  p { color: green; }
</style>
