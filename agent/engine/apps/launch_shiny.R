# Starts a Shiny app or an R Markdown document as a server does. The arguments are the main file and the port.
local({
  file <- commandArgs(TRUE)[[1]]
  port <- commandArgs(TRUE)[[2]]

  # Replaces a method's body with code, in which .(original) stands for the old one. If Shiny has changed, the app starts anyway.
  rewrite <- function(class, name, code, silent = FALSE) try(silent = silent, {
    method <- class$public_methods[[name]]
    body(method) <- do.call(bquote, list(substitute(code), list2env(list(original = body(method)), parent = parent.frame())))
    class$set("public", name, method, overwrite = TRUE)
  })

  is_read_only <- nzchar(Sys.getenv("USHER_APP_READ_ONLY"))
  if (is_read_only) {
    # An action lasts from an input, an upload or a download until the outputs are sent. Timers run between actions.
    begin_action <- function(session) {
      session$request$usher.is_action <- TRUE
      session$onFlushed(function() session$request$usher.is_action <- FALSE)
      session$requestFlush()
    }

    # A user can act only once the page has been filled. Names with a leading dot are the browser's own reports, such as a plot's size.
    watch_inputs <- function(session) session$onInputReceived(function(data) if (any(grepl("^[^.]", names(data)))) begin_action(session))
    rewrite(shiny:::ShinySession, "initialize", {
      .(original)
      self$onFlushed(function() .(watch_inputs)(self))
    })
    rewrite(shiny:::ShinySession, "@uploadEnd", {
      .(begin_action)(self)
      .(original)
    })
    rewrite(shiny:::ShinySession, "handleRequest", {
      if (startsWith(req$PATH_INFO, "/download/")) .(begin_action)(self)
      .(original)
    })

    eval(parse("../launch_writes.R"), .BaseNamespaceEnv)(function() {
      session <- shiny::getDefaultReactiveDomain()
      isTRUE(session$request$usher.is_action) && !session$isClosed()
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
        message("bookmark: EACCES: Permission denied: 'shiny_bookmarks'")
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
  rewrite(shiny:::ShinySession, "wsClosed", {
    if (identical(self$request$HTTP_USER_AGENT, "usher-session-check") && isFALSE(.globals$stopped)) on.exit(.globals$stopped <- FALSE)
    .(original)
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
  rewrite(shiny::ExtendedTask, "initialize", silent = TRUE, {
    .(original)
    private$func <- .(reported)(private$func)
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
