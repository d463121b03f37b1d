# The slow save of job.py.
saved_file <- function() {
  control <- Sys.getenv("CONTROL")
  file.path(control, paste0(Sys.getenv("USHER_APP"), "-", readLines(file.path(control, "column"), warn = FALSE)))
}

check <- function(result) if (!identical(result, "done")) cat("the page got another result", file = saved_file())

# new_save returns a function that takes one step, and returns FALSE after the last one.
new_save <- function() {
  saved <- saved_file()
  if (file.exists(saved)) return(function() FALSE)
  cat("half", file = saved)
  left <- 40
  function() {
    left <<- left - file.exists(paste0(saved, ".go"))
    if (left == 0) cat("half rest", file = saved)
    left > 0
  }
}

save_now <- function(show = function() NULL) {
  step <- new_save()
  while (step()) {
    show()
    Sys.sleep(0.5)
  }
}

save_later <- function() {
  step <- new_save()
  promises::promise(function(resolve, reject) {
    continue <- function() if (step()) later::later(continue, 0.5) else resolve("done")
    continue()
  })
}
