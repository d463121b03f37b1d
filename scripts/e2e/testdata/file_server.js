// Serves a folder with serve-static, the file server of Express. Arguments: the port and the folder.
const [port, folder] = process.argv.slice(2);
const serve = require("serve-static")(folder);
require("node:http").createServer((request, response) => {
  serve(request, response, () => response.writeHead(404).end());
}).listen(port, "127.0.0.1");
