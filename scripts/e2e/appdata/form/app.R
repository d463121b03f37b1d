# A form that saves each response and its upload beside its code, under names and modes that a library does not accept as they are.
library(shiny)

dir.create("uploads", showWarnings = FALSE, mode = "0700")

server <- function(input, output, session) {
  observeEvent(input$file, {
    target <- file.path("uploads", paste(Sys.time(), input$file$name))
    stopifnot(file.copy(input$file$datapath, target))
    cat(input$file$name, ",", target, "\n", sep = "", file = "responses.csv", append = TRUE)
    session$sendCustomMessage("saved", input$file$name)
  })
  responses <- read.csv("responses.csv")
  whole <- function(entry, upload) file.exists(upload) && identical(readLines(upload, warn = FALSE), entry)
  session$sendCustomMessage("entries", paste(responses$entry[unlist(Map(whole, responses$entry, responses$upload))], collapse = " "))
}

shinyApp(fluidPage(fileInput("file", "Receipt")), server)
