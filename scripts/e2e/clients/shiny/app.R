# A counter for each browser's session, which lives as long as its WebSocket, and one for the
# process, which lives as long as R does.
library(shiny)

total <- 0

ui <- fluidPage(
  actionButton("add", "Add"),
  p("R process: ", textOutput("process", inline = TRUE)),
  p("in this session: ", textOutput("own", inline = TRUE)),
  p("in this process: ", textOutput("all", inline = TRUE))
)

server <- function(input, output, session) {
  own <- reactiveVal(0)
  observeEvent(input$add, {
    total <<- total + 1
    own(own() + 1)
  })
  output$process <- renderText(Sys.getpid())
  output$own <- renderText(own())
  output$all <- renderText({
    own()
    total
  })
}

shinyApp(ui, server)
