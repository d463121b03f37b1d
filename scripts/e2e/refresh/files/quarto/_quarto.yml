project: {type: website}
