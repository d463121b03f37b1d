package qlikview

// adviceFor returns advice on usher's equivalent of a child element of AddQvs. A known element that is empty needs no advice.
func adviceFor(e *element) []Left {
	l := Left{Line: e.line, What: e.name}
	shows := true
	switch e.name {
	case "Port":
		l.Instead = "give the agent on that machine the engine's HTTP address: usher agent --engine URL"
	case "AlwaysTunnel":
		l.Instead = "no action needed: all user traffic goes through a door, as HTTP and WebSockets"
	case "ProxyMode":
		l.Instead = "no action needed: every door forwards requests to the engine that holds the session"
	case "Username":
		l.Instead, shows = "no action needed: nodes authenticate each other with certificates", false
	case elementPassword:
		l.Instead, shows = "set it again if the engine needs one: only the vendor's programs can decrypt it", false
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

// linkNameAdvice returns advice for a machine whose name in users' links differs from the name that the web server uses.
func linkNameAdvice(v Value) Left {
	return Left{
		Line: v.Line, What: "LinkMachineName " + clip(v.Text),
		Instead: "links may point to any door; to give a door its own name, run usher node set NODE --public-name NAME",
	}
}

// unknown reports an unrecognized element by name only, without its contents.
func unknown(e *element) Left {
	return Left{Line: e.line, What: clip(e.name), Instead: "usher does not recognize this element; check whether you need it"}
}

// strategyOf returns the placement.strategy that corresponds to a LoadBalancing value, or "" if there is none.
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
