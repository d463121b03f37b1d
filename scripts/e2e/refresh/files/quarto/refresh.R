stopifnot(system2("quarto", c("render", "--output-dir", "output")) == 0)
stopifnot(file.exists("output/about.html"))
