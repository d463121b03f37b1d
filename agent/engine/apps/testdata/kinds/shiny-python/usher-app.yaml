kind: shiny-python
