// See echo.py. Only Node.js reads and sends trailers.
const block = "0123456789abcdef".repeat(4096);

require("http").createServer((request, response) => {
  const hash = require("crypto").createHash("sha256");
  request.on("data", (data) => hash.update(data)).on("end", () => {
    const { method, url: target, headers, trailers } = request;
    if (!headers["x-reply"]) {
      response.setHeader("Content-Type", "application/json");
      return response.end(JSON.stringify({ method, target, headers, trailers, body: hash.digest("hex") }));
    }
    const reply = JSON.parse(headers["x-reply"]);
    response.statusCode = reply.status;
    for (const [name, value] of reply.headers) response.setHeader(name, [response.getHeader(name) ?? [], value].flat());
    if (reply.trailer && request.httpVersion === "1.1") {
      response.setHeader("Trailer", "X-Sum");
      response.addTrailers({ "X-Sum": reply.trailer });
    }
    require("stream").Readable.from(Array(reply.blocks).fill(block)).pipe(response);
  });
}).listen(process.env.PORT, "127.0.0.1");
