# Stands for a database. The secret DATABASE holds its data, or says that it fails.
read_source <- function() {
  value <- Sys.getenv("DATABASE")
  if (value == "broken") {
    writeLines("Data: PARTIAL", "output/index.html")
    stop("the database does not respond")
  }
  toupper(value)
}
