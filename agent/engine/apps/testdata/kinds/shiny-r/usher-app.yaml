kind: shiny-r
