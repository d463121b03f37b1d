# Precedes the launchers of a read-only app. R's functions for files only warn if they fail, so an app would thank its user for an upload
# that is nowhere. The value is a function that guards them. Its argument tells whether the running code handles a user's action.
# Evaluate this in the namespace of base, so that the guards count as a part of that package.
function(is_action) {
  folder <- paste0(normalizePath("."), "/")

  # The engine finds refused writes among the warnings, which R would otherwise hold back until it exits.
  options(warn = max(1, getOption("warn")))
  # Without a file, R's default device would fail to create Rplots.pdf.
  options(device = function(...) grDevices::pdf(NULL, ...))

  is_in_folder <- function(path) {
    while (!dir.exists(path) && path != dirname(path)) path <- dirname(path)
    startsWith(paste0(normalizePath(path, mustWork = FALSE), "/"), folder)
  }

  # A package may only be trying to fill its cache. An app can be a package itself, which it loads from its folder.
  is_called_by_app <- function() {
    for (generation in seq_len(sys.nframe())) {
      caller <- topenv(parent.frame(generation))
      if (!isNamespace(caller)) return(TRUE)

      calls_for_others <- getNamespaceName(caller) %in% c("base", "purrr") # as in lapply(files, file.copy, "uploads")
      if (!calls_for_others) return(is_in_folder(getNamespaceInfo(caller, "path")))
    }
    FALSE
  }

  # targets takes the function's arguments, and returns the paths that it tries to write. A call can also fail without such an attempt.
  guard <- function(name, targets, stops = nzchar(Sys.getenv("USHER_APP_STRICT_WRITES"))) {
    original <- baseenv()[[name]]
    guarded <- function(...) {
      done <- withVisible(original(...))
      refused <- if (!all(done$value) && is_called_by_app()) Filter(is_in_folder, path.expand(targets(...)))

      if (length(refused) > 0) {
        path <- if (startsWith(refused[[1]], "/")) refused[[1]] else file.path(getwd(), refused[[1]])
        cat(name, ": EACCES: Permission denied: '", path, "'\n", sep = "", file = stderr())
        if (stops && is_action()) stop("The app cannot save ", refused[[1]], ". It needs data: true in usher-app.yaml.", call. = FALSE)
      }
      if (done$visible) done$value else invisible(done$value)
    }

    unlockBinding(name, baseenv())
    assign(name, guarded, baseenv())
    lockBinding(name, baseenv())
  }

  guard("file.create", function(..., showWarnings) c(...))
  guard("file.append", function(file1, file2) file1[all(file.exists(file2))])
  guard("file.rename", function(from, to) c(to, from)[file.exists(from)])
  guard("file.copy", function(from, to, overwrite = recursive, recursive = FALSE, ...) {
    if (length(to) == 1 && dir.exists(to)) to <- file.path(to, basename(from))
    to[file.exists(from) & (overwrite | !file.exists(to))]
  })

  # Many apps create a directory that they may never use. A later write there fails without a word of permissions.
  guard("dir.create", function(path, ...) path[!file.exists(path)], stops = FALSE)
}
