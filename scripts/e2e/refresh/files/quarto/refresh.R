stopifnot(system2("quarto", c("render", "--output-dir", "output", "--cache-refresh")) == 0)
stopifnot(file.exists("output/about.html"))
