library(shiny)
data <- readRDS("output/data.rds")
shinyApp(fluidPage(textOutput("data")), function(input, output) output$data <- renderText(paste("Data:", data)))
