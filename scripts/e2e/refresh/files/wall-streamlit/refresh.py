import source

with open("output/rows.txt", "a") as rows:
    print(source.read(), file=rows)
