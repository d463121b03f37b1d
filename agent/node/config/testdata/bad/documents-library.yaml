engines: builtin
engine:
  documents: "library:My Documents"
