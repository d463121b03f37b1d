source("source.R")
saveRDS(read_source(), "output/data.rds")
