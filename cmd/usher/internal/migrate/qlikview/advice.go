package qlikview

// replaced says what usher has in the place of an element of an AddQvs; an empty one
// asked for nothing.
func replaced(e *element) []Left {
	l := Left{Line: e.line, What: e.name}
	shows := true
	switch e.name {
	case "Port":
		l.Instead = "tell the agent on that machine where its engine speaks HTTP: usher agent --engine URL"
	case "AlwaysTunnel":
		l.Instead = "nothing: all that users send goes through a door, as HTTP and WebSockets"
	case "ProxyMode":
		l.Instead = "nothing: every door passes requests on to the engine that has the session"
	case "Username":
		l.Instead, shows = "nothing: nodes know each other by certificates", false
	case elementPassword:
		l.Instead, shows = "to be set again, if the engine itself asks for one: it is encrypted for its vendor's programs alone", false
	default:
		return []Left{unknown(e)}
	}
	value := e.value()
	if value == "" && len(e.children) == 0 {
		return nil
	}
	if shows {
		l.What += " " + clip(value)
	}
	return []Left{l}
}

// linkedAs is for a machine that users' links call otherwise than the web server does.
func linkedAs(v Value) Left {
	return Left{Line: v.Line, What: "LinkMachineName " + clip(v.Text), Instead: "links lead to any door; one that has a name of its own: usher node set NODE --public-name NAME"}
}

// unknown lists an element by its name alone, whatever is in it.
func unknown(e *element) Left {
	return Left{Line: e.line, What: clip(e.name), Instead: "usher does not know it: look whether you need what it does"}
}

// strategyOf is the value of placement.strategy that does what a LoadBalancing did; "" is none.
func strategyOf(loadBalancing string) string {
	switch loadBalancing {
	case "random":
		return "random"
	case "loadeddocument":
		return "loaded-document"
	case "cpuusage":
		return "least-loaded"
	}
	return ""
}
