package fsm

// anyHost records applications for every host, which the cluster accepts only if its level has been raised.
func (r *recorder) anyHost(raised bool) {
	put := func(name, host string) *PutApplication {
		return &PutApplication{Application: Application{Name: name, Hosts: []string{host}, Engines: []string{name}}}
	}
	if !raised {
		r.no(put("all", "*"))
		r.no(put("all-docs", "*/docs/"))
		return
	}

	r.ok(put("all", "*"))
	r.ok(put("all-docs", "*/docs/"))
	r.no(put("second", "*"))
	r.no(put("second", "**"))
}
