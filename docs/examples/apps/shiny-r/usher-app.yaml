title: Dice in Shiny for R
