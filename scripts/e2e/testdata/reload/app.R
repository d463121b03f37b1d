# The same app as shiny_app.py.
library(shiny)

name <- Sys.getenv("SERVER")

shinyApp(
  fluidPage(
    textOutput("server"), actionButton("work", "Work"), textOutput("runs"), sliderInput("n", "N", 1, 9, 5), plotOutput("plot"),
    fileInput("file", "File"), textOutput("upload"), downloadButton("save", "Save")
  ),
  function(input, output) {
    if (file.exists(Sys.getenv("BROKEN"))) read.csv("absent.csv")
    output$server <- renderText(paste("server", name))
    output$runs <- renderText({
      Sys.sleep(0.6 * min(input$work, 1))
      paste0("runs ", input$work, ".")
    })
    output$plot <- renderPlot(NULL)
    output$upload <- renderText(paste("uploaded", input$file$size))
    output$save <- downloadHandler("saved.txt", function(file) cat(name, file = file))
  }
)
