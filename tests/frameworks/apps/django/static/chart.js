const VERSION = "v1";

export function draw(place) {
  place.insertAdjacentHTML("beforeend", `<p id="loaded">chart ${VERSION}</p>`);
}
