#* @get /
#* @serializer html
function() {
  "<button onclick='Promise.all([`count?n=1`, `fail`].map(u => fetch(u).then(r => r.text()))).then(t => count.textContent = t)'>
  Add</button><p id=count>clicks=0</p>"
}

#* @get /count
function(n) paste0("clicks=", n)

#* @get /fail
function() stop("PASSWORD")
