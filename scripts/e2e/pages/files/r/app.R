# The same app as ../python/app.py.
library(shiny)

shinyApp(
  fluidPage(fileInput("file", "File"), textOutput("state")),
  function(input, output, session) {
    clicks <- reactiveVal(0L)
    observeEvent(input$click, {
      clicks(clicks() + 1L)
      session$sendCustomMessage("echo", list(number = input$click$number, text = strrep(input$click$text, input$click$times)))
    })
    output$state <- renderText(paste(Sys.info()[["nodename"]], clicks(), if (!is.null(input$file)) readLines(input$file$datapath)))
  }
)
