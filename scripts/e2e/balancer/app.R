# Tells each session which process serves it.
shiny::shinyApp(
  shiny::fluidPage(),
  function(input, output, session) session$sendCustomMessage("process", Sys.getpid())
)
