# The usual ways to save in R. Each writes the file that has its name. act does what the test has ordered.
upload <- function(name = "upload") {
  path <- file.path(tempdir(), name)
  writeLines("row", path)
  path
}

ways <- list(
  write.csv = function(file) write.csv(data.frame(a = 1), file),
  saveRDS = function(file) saveRDS(1, file),
  cat = function(file) cat("row\n", file = file, append = TRUE),
  file.copy = function(file) file.copy(upload(), file, overwrite = TRUE),
  file.append = function(file) file.append(file, upload()),
  file.rename = function(file) file.rename(upload(), file),
  file.create = function(file) file.create(file),
  dir.create = function(file) {
    dir.create(file, showWarnings = FALSE)
    file.copy(upload(), file.path(file, "upload"), overwrite = TRUE)
  },
  into.directory = function(file) file.copy(upload(file), ".", overwrite = TRUE)
)

act <- function() {
  for (way in readLines(file.path(Sys.getenv("CONTROL"), Sys.getenv("USHER_APP")), warn = FALSE)) ways[[way]](way)
  paste0("thanks, found ", sum(file.exists(names(ways))), " files")
}
