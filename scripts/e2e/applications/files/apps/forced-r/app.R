# An app that reconnects without guarding its button against the resent click count.
library(shiny)

shinyApp(fixedPage(checkboxInput("tick", "Tick"), actionButton("roll", "Roll"), textOutput("report")), function(input, output, session) {
  session$allowReconnect("force")
  clicks <- reactiveVal(0)
  observeEvent(input$roll, clicks(clicks() + 1))
  output$report <- renderText(sprintf("input=%d server=%d", input$tick, clicks()))
})
