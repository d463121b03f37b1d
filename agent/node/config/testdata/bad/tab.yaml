node:
	name: x
