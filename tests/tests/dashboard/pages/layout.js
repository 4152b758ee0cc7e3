// The body of a function that returns what is wrong with the layout of the current page.

const problems = [];
const width = document.documentElement.clientWidth;
const isVisible = (element) => element.checkVisibility() && element.getClientRects().length > 0;
const describe = (element) => `<${element.localName}> "${(element.textContent.trim() || element.name || "").slice(0, 40)}"`;
const visible = (selector, parent = document) => [...parent.querySelectorAll(selector)].filter(isVisible);

for (const details of document.querySelectorAll("details")) details.open = true;

if (visible("h1").length !== 1) problems.push("the page does not show exactly one main heading");
if (document.documentElement.scrollWidth > width) {
  const sticksOut = (element) => element.getBoundingClientRect().right > width && !element.closest(".scroll *");
  problems.push(`the page scrolls sideways: ${visible("body *").filter(sticksOut).slice(-3).map(describe)}`);
}
for (const control of visible("a:not(.skip), button, input, select, textarea, summary")) {
  const { left, right } = control.getBoundingClientRect();
  if (left < 0 || right > width + 0.5) problems.push(`${describe(control)} is outside the window`);
}
for (const list of visible("table.list, nav")) {
  const parent = list.parentElement;
  if (list.scrollWidth > list.clientWidth + 1 || parent.scrollWidth > parent.clientWidth + 1) {
    problems.push(`${describe(list)} is cut off`);
  }
}
for (const actions of visible(".actions")) {
  const heights = visible("button, .button", actions).map((button) => button.offsetHeight);
  if (new Set(heights).size > 1) problems.push(`the buttons of ${describe(actions)} have the heights ${heights}`);
}
return problems;
