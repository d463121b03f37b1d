stopifnot(system2("quarto", c("render", "index.qmd", "--output-dir", "output")) == 0)
