library(shiny)
source("../_shared/version.R")
ui <- fluidPage(actionButton("add", "Add"), fileInput("file", ""), downloadLink("get"), textOutput("count"), textOutput("error"))
shinyApp(ui, function(input, output) {
  output$count <- renderText(paste0("clicks=", input$add, " uploaded=", input$file$size, " ", readLines("version"), " ", shared))
  output$error <- renderText(stop("PASSWORD"))
  output$get <- downloadHandler("version", function(file) file.copy("version", file))
})
