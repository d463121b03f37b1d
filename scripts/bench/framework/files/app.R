# The same app as app.py.
library(shiny)

shinyApp(
  fluidPage(textInput("question", "Question", "0 0"), sliderInput("unused", "A slider", 0, 9, 5), textOutput("answer")),
  function(input, output) {
    output$answer <- renderText({
      Sys.sleep(as.numeric(strsplit(input$question, " ")[[1]][[2]]))
      paste0(input$question, Sys.getenv("BENCH_SIGNATURE"))
    })
  }
)
