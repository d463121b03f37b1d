kind: rmarkdown
