title: Dice in Shiny for Python
