<script>
  import { VERSION } from "../../lib/version.js";
</script>

<h1 id="about">about {VERSION}</h1>
