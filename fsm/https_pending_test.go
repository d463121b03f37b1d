package fsm

// pendingHTTPS turns door.https on for applications with and without a plain past. delays is false below level 12.
func (r *recorder) pendingHTTPS(delays bool) {
	put := func(https bool, host string) {
		a := Application{Name: "intranet", Hosts: []string{host}, Engines: []string{"intranet"}}
		if https {
			a.Settings = []Pair{{Key: string(DoorHTTPS), Value: "true"}}
		}
		r.ok(&PutApplication{Application: a})
	}
	expect := func(when string, want bool) {
		if v := r.f.View(); v.HTTPSPending(v.Application("intranet")) != (want && delays) {
			r.t.Errorf("%s, with delays %t: door.https_pending is %q, want the application listed: %t", when, delays, DoorHTTPSPending.In(v), want)
		}
	}
	r.ok(&UnsetSetting{Key: string(DoorTrustedNetworks)})
	if all := r.f.View().Applications(); len(all) == MaxApplications {
		r.ok(&RemoveApplication{Name: all[0].Name})
	}
	if all := r.f.View().Certificates(); len(all) == MaxCertificates {
		r.ok(&RemoveCertificate{Name: all[0].Name})
	}
	put(true, "a.intranet.test")
	expect("in a new application", false)
	put(false, "a.intranet.test")
	put(true, "a.intranet.test")
	expect("after a plain past", true)
	put(true, "b.intranet.test")
	expect("after another change", true)
	v := r.f.View()
	r.ok(&PutCertificate{
		Name: "intranet", Leaf: Leaf{Hosts: []string{"*.intranet.test"}, Until: StampOf(v.At()).Add(1 << 50)}, KeyID: v.DataKeys()[0].ID, Sealed: []byte("x"),
	})
	expect("with a certificate", false)
	r.ok(&RemoveCertificate{Name: "intranet"})
	put(true, "c.intranet.test")
	expect("after the certificate is gone", false)
	r.ok(&RemoveApplication{Name: "intranet"})
}
