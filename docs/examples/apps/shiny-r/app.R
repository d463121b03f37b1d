# Rolls a die. A bookmark in the URL holds the rolls, so reloading the page restores them on any node.
library(shiny)

ui <- function(request) {
  fixedPage(title = "Dice", h1("Dice"), textOutput("greeting"), actionButton("roll", "Roll"), textOutput("history"))
}

server <- function(input, output, session) {
  rolls <- reactiveVal(integer())
  observeEvent(input$roll, {
    rolls(c(rolls(), sample(6, 1)))
    session$doBookmark()
  })

  setBookmarkExclude("roll") # A restored click count would count as a click.
  onBookmark(function(state) state$values$rolls <- rolls())
  onBookmarked(updateQueryString)
  onRestore(function(state) rolls(as.integer(state$values$rolls)))

  output$greeting <- renderText(sprintf("Hello, %s.", if (is.null(session$user)) "guest" else session$user))
  output$history <- renderText(sprintf("Rolls: [%s]", toString(rolls())))
}

shinyApp(ui, server, enableBookmarking = "url")
