# See echo.py.
require "digest"
require "json"

BLOCK = "0123456789abcdef" * 4096

run(lambda do |env|
  body = Digest::SHA256.hexdigest(env["rack.input"].read)
  if env["HTTP_X_REPLY"]
    reply = JSON.parse(env["HTTP_X_REPLY"])
    headers = reply["headers"].group_by(&:first).transform_values { |pairs| pairs.map(&:last).join("\n") }
    next [reply["status"], headers, [BLOCK].cycle(reply["blocks"])]
  end
  # Puma puts the protocol into HTTP_VERSION.
  headers = env.select { |name, _| name.start_with?("HTTP_", "CONTENT_") && name != "HTTP_VERSION" }
  headers = headers.to_h { |name, value| [name.delete_prefix("HTTP_").downcase.tr("_", "-"), value.encode("UTF-8", "ISO-8859-1")] }
  report = { method: env["REQUEST_METHOD"], target: env["REQUEST_URI"], headers:, body:, scheme: env["rack.url_scheme"] }
  [200, { "Content-Type" => "application/json" }, [JSON.generate(report)]]
end)
