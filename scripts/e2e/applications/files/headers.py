# A Jupyter Server extension: /headers returns the request's headers.
from tornado.web import RequestHandler


class Headers(RequestHandler):
    def get(self):
        self.finish({"headers": list(self.request.headers.get_all())})


def _jupyter_server_extension_points():
    return [{"module": "headers"}]


def _load_jupyter_server_extension(server):
    server.web_app.add_handlers(".*", [("/headers", Headers)])
