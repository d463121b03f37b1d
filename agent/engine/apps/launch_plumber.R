# Starts a plumber API. The arguments are the main file and the port.
local({
  file <- commandArgs(TRUE)[[1]]
  in_request <- FALSE
  if (nzchar(Sys.getenv("USHER_APP_READ_ONLY"))) eval(parse("../launch_writes.R"), .BaseNamespaceEnv)(function() in_request)
  library(plumber) # APIs that are written in RStudio use its functions without attaching it.
  api <- if (tolower(basename(file)) == "entrypoint.r") plumber::plumb(dir = dirname(file)) else plumber::plumb(file)
  api$setDebug(nzchar(Sys.getenv("USHER_APP_SHOW_ERRORS")))
  secret <- Sys.getenv("USHER_APP_CALLER_SECRET")

  # A filter would not do, because an endpoint can preempt it.
  call <- api$call
  unlockBinding("call", api)
  api$call <- function(req) {
    if (nzchar(secret)) {
      if (!identical(req$HTTP_SHINY_SHARED_SECRET, secret)) return(list(status = 401L, headers = list(), body = ""))
      rm("HTTP_SHINY_SHARED_SECRET", envir = req)
      req$HEADERS <- req$HEADERS[names(req$HEADERS) != "shiny-shared-secret"]
    }

    in_request <<- TRUE
    on.exit(in_request <<- FALSE)
    call(req)
  }
  api$run(host = "127.0.0.1", port = as.integer(commandArgs(TRUE)[[2]]))
})
