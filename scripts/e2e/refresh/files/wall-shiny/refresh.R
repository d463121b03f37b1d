source("source.R")
write(read_source(), "output/rows.txt", append = TRUE)
