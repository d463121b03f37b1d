api: {listen: "off", socket: "off"}
door: {listen: ":http"}
