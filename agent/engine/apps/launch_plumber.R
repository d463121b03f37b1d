# Starts a plumber API. The arguments are the main file and the port.
local({
  file <- commandArgs(TRUE)[[1]]
  has_started <- FALSE
  if (nzchar(Sys.getenv("USHER_APP_READ_ONLY"))) eval(parse("../launch_writes.R"), .BaseNamespaceEnv)(function() has_started)
  api <- if (tolower(basename(file)) == "entrypoint.r") plumber::plumb(dir = dirname(file)) else plumber::plumb(file)
  api$setDebug(nzchar(Sys.getenv("USHER_APP_SHOW_ERRORS")))
  secret <- Sys.getenv("USHER_APP_CALLER_SECRET")
  if (nzchar(secret)) { # A filter would not do, because an endpoint can preempt it.
    call <- api$call
    unlockBinding("call", api)
    api$call <- function(req) {
      if (!identical(req$HTTP_SHINY_SHARED_SECRET, secret)) return(list(status = 401L, headers = list(), body = ""))
      rm("HTTP_SHINY_SHARED_SECRET", envir = req)
      req$HEADERS <- req$HEADERS[names(req$HEADERS) != "shiny-shared-secret"]
      call(req)
    }
  }
  has_started <- TRUE
  api$run(host = "127.0.0.1", port = as.integer(commandArgs(TRUE)[[2]]))
})
