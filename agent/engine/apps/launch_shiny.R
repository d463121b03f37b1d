# Starts a Shiny app or an R Markdown document as a server does. The arguments are the main file and the port.
local({
  file <- commandArgs(TRUE)[[1]]
  port <- commandArgs(TRUE)[[2]]

  is_read_only <- nzchar(Sys.getenv("USHER_APP_READ_ONLY"))
  if (is_read_only) {
    # A user can act only once the page has been filled. What the server function and its observers do before that is part of the start.
    try({
      begin <- shiny:::ShinySession$public_methods$initialize
      body(begin) <- bquote({
        .(body(begin))
        self$onFlushed(function() self$request$usher.is_loaded <- TRUE)
      })
      shiny:::ShinySession$set("public", "initialize", begin, overwrite = TRUE)
    })
    eval(parse("../launch_writes.R"), .BaseNamespaceEnv)(function() {
      session <- shiny::getDefaultReactiveDomain()
      isTRUE(session$request$usher.is_loaded) && !session$isClosed()
    })
  }

  # Apps read SHINY_PORT to tell a server from a laptop. Shiny then warns unless it finds a version, and leaves bookmarks to the server.
  Sys.setenv(SHINY_PORT = port, SHINY_SERVER_VERSION = "1.5.0")
  data <- Sys.getenv("USHER_APP_DATA")
  replicated <- file.path(data[nzchar(data)], "shiny_bookmarks")
  on_node <- Sys.getenv("USHER_APP_BOOKMARKS")
  deployed <- file.path(normalizePath(dirname(file)), "shiny_bookmarks")
  shiny::shinyOptions(
    save.interface = function(id, callback) {
      # The app's folder is not created, because that would move all its users to one node.
      if (dir.exists(data) && dir.create(file.path(replicated, id), recursive = TRUE)) {
        return(callback(file.path(replicated, id)))
      }
      if (is_read_only) {
        message("bookmark: Permission denied: 'shiny_bookmarks'")
        stop("The app cannot keep bookmarks. It needs data: true in usher-app.yaml.", call. = FALSE)
      }
      message("usher: a bookmark is saved only on this node, because the app has no writable folder in app-data")
      dir.create(file.path(on_node, id), recursive = TRUE)
      callback(file.path(on_node, id))
    },
    load.interface = function(id, callback) { # Shiny has checked the ID.
      places <- file.path(c(replicated, on_node, deployed), id)
      callback(c(places[dir.exists(places)], places)[[1]])
    }
  )

  # Shiny does not end its open sessions when it is interrupted, so their onSessionEnded would not run. This precedes the app's onStop.
  shiny::onStop(function() try(for (session in shiny:::appsByToken$values()) try(session$wsClosed())))

  # Apps that are written for a laptop call stopApp when a session ends. The engine's check of a session must not stop them.
  try({
    closed <- shiny:::ShinySession$public_methods$wsClosed
    body(closed) <- bquote({
      if (identical(self$request$HTTP_USER_AGENT, "usher-session-check") && isFALSE(.globals$stopped)) on.exit(.globals$stopped <- FALSE)
      .(body(closed))
    })
    shiny:::ShinySession$set("public", "wsClosed", closed, overwrite = TRUE)
  })

  # A file exists while an ExtendedTask runs, so that a planned stop waits for it. Older versions have no such tasks.
  marker <- file.path(Sys.getenv("TMPDIR"), "usher-working")
  running <- 0
  count <- function(change) {
    running <<- running + change
    if (running > 0) file.create(marker) else unlink(marker)
  }
  reported <- function(task) {
    force(task)
    function(...) {
      result <- task(...)
      count(1)
      promises::finally(promises::promise_resolve(result), function() count(-1))
    }
  }
  try(silent = TRUE, {
    create <- shiny::ExtendedTask$public_methods$initialize
    body(create) <- bquote({
      .(body(create))
      private$func <- .(reported)(private$func)
    })
    shiny::ExtendedTask$set("public", "initialize", create, overwrite = TRUE)
  })

  if (nzchar(Sys.getenv("USHER_APP_CALLER_SECRET"))) options(shiny.sharedSecret = Sys.getenv("USHER_APP_CALLER_SECRET"))
  options(shiny.sanitize.errors = !nzchar(Sys.getenv("USHER_APP_SHOW_ERRORS")))
  address <- list(host = "127.0.0.1", port = as.integer(port), launch.browser = FALSE)
  if (grepl("[.]rmd$", file, ignore.case = TRUE)) {
    return(rmarkdown::run(file, default_file = basename(file), auto_reload = FALSE, shiny_args = address))
  }
  app <- if (tolower(basename(file)) %in% c("app.r", "server.r")) dirname(file) else file
  shiny::runApp(app, host = address$host, port = address$port, launch.browser = FALSE)
})
