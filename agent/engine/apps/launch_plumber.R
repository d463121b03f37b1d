# Starts a plumber API. The arguments are the main file and the port.
local({
  file <- commandArgs(TRUE)[[1]]
  api <- if (tolower(basename(file)) == "entrypoint.r") plumber::plumb(dir = dirname(file)) else plumber::plumb(file)
  api$setDebug(nzchar(Sys.getenv("USHER_APP_SHOW_ERRORS")))
  api$run(host = "127.0.0.1", port = as.integer(commandArgs(TRUE)[[2]]))
})
