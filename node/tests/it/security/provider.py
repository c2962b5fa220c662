"""An identity provider on a free port of loopback. Serves the files of the working directory, and prints each token request."""

import base64
import http.server
import ssl


class Handler(http.server.SimpleHTTPRequestHandler):
    def do_GET(self) -> None:
        if self.path != "/moved":
            return super().do_GET()
        self.send_response(301)
        self.send_header("Location", "/keys")
        self.send_header("Content-Length", "0")
        self.end_headers()

    def do_POST(self) -> None:
        self.rfile.read(int(self.headers["Content-Length"]))
        print("token for", base64.b64decode(self.headers["Authorization"].split()[1]).decode(), flush=True)
        self.do_GET()


context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
context.load_cert_chain("node.pem")
server = http.server.HTTPServer(("127.0.0.1", 0), Handler)
server.socket = context.wrap_socket(server.socket, server_side=True)
print("port", server.server_port, flush=True)
server.serve_forever()
