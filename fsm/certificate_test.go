package fsm

// certificates follows an ACME certificate until an operator's certificate replaces it, which a late order must not undo.
func (r *recorder) certificates() {
	const host = "bi.example"
	key, sealed := r.f.View().DataKeys()[0].ID, []byte("sealed")
	leaf := Leaf{Hosts: []string{host}, Issuer: "CA", Fingerprint: "ab", From: 1, Until: 9}
	issued := &RecordOrder{Host: host, Leaf: leaf, KeyID: key, Sealed: sealed}
	r.no(&RenewCertificate{Name: host}, &RemoveCertificate{Name: host}, &RecordOrder{Host: "a/b"}, &PutCertificate{Name: host},
		&PutCertificate{Name: host, KeyID: 99, Sealed: sealed},
		&PutCertificate{Name: host, KeyID: key, Sealed: make([]byte, MaxCertificateBytes+65)})
	r.ok(&RecordOrder{Host: host, Order: Order{Challenge: "http-01", Response: "token.key"}}, issued,
		&RecordOrder{Host: host, Order: Order{Failures: 1, Error: "refused", Retry: 5, Settings: 7}}, &RenewCertificate{Name: host},
		&PutCertificate{Name: host, Leaf: leaf, KeyID: key, Sealed: sealed})
	r.no(issued, &RenewCertificate{Name: host}, &RemoveCertificate{Name: host, If: 1})
	r.ok(&RemoveCertificate{Name: host}, issued)
}
