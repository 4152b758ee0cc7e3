const VERSION = "v1";
const button = document.querySelector("#lazy");
button.onclick = async () => (await import(button.dataset.module)).draw(document.body);
document.body.insertAdjacentHTML("beforeend", `<p id="alive">client ${VERSION}</p>`);
