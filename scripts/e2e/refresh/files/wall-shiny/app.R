library(shiny)
rows <- reactiveFileReader(1000, NULL, "output/rows.txt", readLines)
shinyApp(
  fluidPage(radioButtons("region", NULL, c("north", "south")), textOutput("data")),
  function(input, output) output$data <- renderText(paste("Data:", length(rows()), tail(rows(), 1), input$region))
)
