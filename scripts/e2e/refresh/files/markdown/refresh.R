rmarkdown::render("report.Rmd", output_file = "index.html", output_dir = "output")
