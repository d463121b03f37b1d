// Package samltest provides a fake SAML 2.0 identity provider that signs users in without a prompt. It builds its responses as
// strings, so that tests can make them arbitrarily malformed.
package samltest

import (
	"bytes"
	"cmp"
	"compress/flate"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/base64"
	"encoding/xml"
	"errors"
	"fmt"
	"html"
	"io"
	"math/big"
	"net/http"
	"net/url"
	"strings"
	"sync"
	"time"

	"github.com/beevik/etree"
	"github.com/crewjam/saml/xmlenc"
	dsig "github.com/russellhaering/goxmldsig"
)

// Answer describes a SAML response. Its times are by the provider's clock.
type Answer struct {
	To          string // the request's ID
	Callback    string // Destination and Recipient
	Destination string // defaults to Callback
	Audience    string
	Issuer      string
	NameID      string // XML
	Format      string
	Attributes  [][2]string // pairs of name and value; names may repeat
	Issued      time.Time
	From, Until time.Time
	SessionEnd  time.Time // SessionNotOnOrAfter; zero for none
	Status      string

	SignResponse bool // sign the response instead of the assertion
	Unsigned     bool
	Method       string // signature algorithm
	Key          *rsa.PrivateKey
	Certificate  *x509.Certificate
	EncryptFor   *x509.Certificate       // nil for no encryption
	Change       func(xml string) string // if set, modifies the response after signing
	ChangeSigned func(xml string) string // if set, modifies the assertion before signing
	ChangeInside func(xml string) string // if set, modifies the assertion before encryption
}

// Provider is a fake provider. Hold the lock to access its fields.
type Provider struct {
	sync.Mutex
	Address     string // its entity ID is Address/metadata
	Answer      func(*Answer)
	Serve       func(http.ResponseWriter, *http.Request) bool // runs first, and returns true if it has handled the request
	WantsSigned bool
	Site        *x509.Certificate // if set, requests must be signed with this certificate's key
	Request     url.Values        // query of the last request
	Logins      int

	Key         *rsa.PrivateKey
	Certificate *x509.Certificate
}

// New returns a provider with the given base URL.
func New(address string) *Provider {
	p := &Provider{Address: address}
	p.NewKey()
	return p
}

// NewKey replaces the signing key, also in the metadata.
func (p *Provider) NewKey() {
	key, err := rsa.GenerateKey(rand.Reader, 2048)
	if err != nil {
		panic(err)
	}
	cert := &x509.Certificate{
		SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: "provider"}, NotBefore: time.Unix(0, 0), NotAfter: time.Unix(1<<32, 0),
	}
	der, err := x509.CreateCertificate(rand.Reader, cert, cert, key.Public(), key)
	if err == nil {
		p.Key = key
		p.Certificate, err = x509.ParseCertificate(der)
	}
	if err != nil {
		panic(err)
	}
}

// Metadata returns the provider's metadata.
func (p *Provider) Metadata() string {
	return fmt.Sprintf(`<?xml version="1.0"?>
<!-- for tests -->
<md:EntityDescriptor xmlns:md="urn:oasis:names:tc:SAML:2.0:metadata" entityID="%[1]s/metadata">
<md:IDPSSODescriptor WantAuthnRequestsSigned="%[2]t" protocolSupportEnumeration="urn:oasis:names:tc:SAML:2.0:protocol">
<md:KeyDescriptor use="signing"><ds:KeyInfo xmlns:ds="http://www.w3.org/2000/09/xmldsig#"><ds:X509Data><ds:X509Certificate>
%[3]s
</ds:X509Certificate></ds:X509Data></ds:KeyInfo></md:KeyDescriptor>
<md:SingleSignOnService Binding="urn:oasis:names:tc:SAML:2.0:bindings:HTTP-POST" Location="%[1]s/post"/>
<md:SingleSignOnService Binding="urn:oasis:names:tc:SAML:2.0:bindings:HTTP-Redirect" Location="%[1]s/sign-in"/>
</md:IDPSSODescriptor></md:EntityDescriptor>`, p.Address, p.WantsSigned, base64.StdEncoding.EncodeToString(p.Certificate.Raw))
}

// request holds the fields of an AuthnRequest that the provider needs.
type request struct {
	ID       string `xml:",attr"`
	Callback string `xml:"AssertionConsumerServiceURL,attr"`
	Issuer   string
}

func readRequest(text string) (r request, err error) {
	b, err := base64.StdEncoding.DecodeString(text)
	if err != nil {
		return r, err
	}
	b, err = io.ReadAll(flate.NewReader(bytes.NewReader(b)))
	if err != nil {
		return r, err
	}
	return r, xml.Unmarshal(b, &r)
}

// Form handles a sign-in URL and returns the target and content of the form that the browser would post.
func (p *Provider) Form(address string) (to string, form url.Values, err error) {
	u, err := url.Parse(address)
	if err != nil {
		return "", nil, err
	}
	p.Lock()
	defer p.Unlock()
	p.Request = u.Query()
	p.Logins++
	r, err := readRequest(p.Request.Get("SAMLRequest"))
	if err != nil {
		return "", nil, err
	}
	if p.Site != nil {
		if err := checkSignature(u.RawQuery, p.Site); err != nil {
			return "", nil, err
		}
	}
	now := time.Now()
	a := Answer{
		To: r.ID, Callback: r.Callback, Audience: r.Issuer, Issuer: p.Address + "/metadata", NameID: "ada",
		Format:     "urn:oasis:names:tc:SAML:1.1:nameid-format:unspecified",
		Attributes: [][2]string{{"groups", "finance"}, {"groups", "sales"}}, Issued: now, From: now, Until: now.Add(time.Minute),
		Status: "urn:oasis:names:tc:SAML:2.0:status:Success", Method: dsig.RSASHA256SignatureMethod, Key: p.Key, Certificate: p.Certificate,
	}
	if p.Answer != nil {
		p.Answer(&a)
	}
	text, err := a.XML()
	return r.Callback, url.Values{
		"RelayState": {p.Request.Get("RelayState")}, "SAMLResponse": {base64.StdEncoding.EncodeToString([]byte(text))},
	}, err
}

// checkSignature verifies the signature of a request (saml-bindings-2.0-os 3.4.4.1).
func checkSignature(query string, by *x509.Certificate) error {
	signed, rest, ok := strings.Cut(query, "&Signature=")
	text, err := url.QueryUnescape(rest)
	if !ok || err != nil {
		return errors.New("the request is not signed")
	}
	signature, err := base64.StdEncoding.DecodeString(text)
	if err != nil {
		return err
	}
	return by.CheckSignature(x509.SHA256WithRSA, []byte(signed), signature)
}

// ServeHTTP serves the metadata, and a sign-in page that posts the response.
func (p *Provider) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if p.Serve != nil && p.Serve(w, r) {
		return
	}
	if r.URL.Path == "/metadata" {
		p.Lock()
		defer p.Unlock()
		_, _ = io.WriteString(w, p.Metadata())
		return
	}
	if r.Method == http.MethodHead { // a node's health probe, not a sign-in
		w.WriteHeader(http.StatusBadRequest)
		return
	}
	if r.URL.Path != "/sign-in" { // Browsers also request an icon, which must not count as a sign-in.
		http.NotFound(w, r)
		return
	}
	to, form, err := p.Form(r.URL.String())
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	_, _ = fmt.Fprintf(w, `<!DOCTYPE html><body onload="document.forms[0].submit()"><form method="post" action="%s"><input type="hidden" name="SAMLResponse" value="%s"><input type="hidden" name="RelayState" value="%s"><button>Continue</button></form>`,
		html.EscapeString(to), form.Get("SAMLResponse"), html.EscapeString(form.Get("RelayState")))
}

func escape(text string) string {
	var b strings.Builder
	_ = xml.EscapeText(&b, []byte(text)) // a Builder never fails
	return b.String()
}

func at(t time.Time) string { return t.UTC().Format("2006-01-02T15:04:05.000Z") }

// XML returns the signed response.
func (a *Answer) XML() (string, error) {
	names, values := []string{}, map[string]string{}
	for _, v := range a.Attributes {
		if values[v[0]] == "" {
			names = append(names, v[0])
		}
		values[v[0]] += "<saml:AttributeValue>" + escape(v[1]) + "</saml:AttributeValue>"
	}
	attributes := ""
	for _, name := range names {
		attributes += fmt.Sprintf(`<saml:Attribute Name="%s">%s</saml:Attribute>`, escape(name), values[name])
	}
	assertion := fmt.Sprintf(`<saml:Assertion xmlns:saml="urn:oasis:names:tc:SAML:2.0:assertion" ID="%[1]s" Version="2.0" IssueInstant="%[2]s"><saml:Issuer>%[3]s</saml:Issuer>`+
		`<saml:Subject><saml:NameID Format="%[4]s">%[5]s</saml:NameID><saml:SubjectConfirmation Method="urn:oasis:names:tc:SAML:2.0:cm:bearer">`+
		`<saml:SubjectConfirmationData InResponseTo="%[6]s" Recipient="%[7]s" NotOnOrAfter="%[9]s"/></saml:SubjectConfirmation></saml:Subject>`+
		`<saml:Conditions NotBefore="%[8]s" NotOnOrAfter="%[9]s"><saml:AudienceRestriction><saml:Audience>%[10]s</saml:Audience></saml:AudienceRestriction></saml:Conditions>`+
		`<saml:AuthnStatement AuthnInstant="%[2]s"><saml:AuthnContext><saml:AuthnContextClassRef>urn:oasis:names:tc:SAML:2.0:ac:classes:Password</saml:AuthnContextClassRef></saml:AuthnContext></saml:AuthnStatement>`+
		`<saml:AttributeStatement>%[11]s</saml:AttributeStatement></saml:Assertion>`,
		"a"+rand.Text(), at(a.Issued), escape(a.Issuer), escape(a.Format), a.NameID, escape(a.To),
		escape(a.Callback), at(a.From), at(a.Until), escape(a.Audience), attributes)
	if len(a.Attributes) == 0 {
		assertion = strings.Replace(assertion, "<saml:AttributeStatement></saml:AttributeStatement>", "", 1)
	}
	if !a.SessionEnd.IsZero() {
		assertion = strings.Replace(assertion, "<saml:AuthnStatement ",
			`<saml:AuthnStatement SessionNotOnOrAfter="`+at(a.SessionEnd)+`" `, 1)
	}
	if a.ChangeSigned != nil {
		assertion = a.ChangeSigned(assertion)
	}

	var err error
	if !a.SignResponse && !a.Unsigned {
		if assertion, err = a.sign(assertion); err != nil {
			return "", err
		}
	}
	if a.EncryptFor != nil {
		if a.ChangeInside != nil {
			assertion = a.ChangeInside(assertion)
		}
		if assertion, err = encrypt(assertion, a.EncryptFor); err != nil {
			return "", err
		}
	}
	destination := cmp.Or(a.Destination, a.Callback)
	response := fmt.Sprintf(`<samlp:Response xmlns:samlp="urn:oasis:names:tc:SAML:2.0:protocol" xmlns:saml="urn:oasis:names:tc:SAML:2.0:assertion" ID="%s" Version="2.0" IssueInstant="%s" Destination="%s" InResponseTo="%s">`+
		`<saml:Issuer>%s</saml:Issuer><samlp:Status><samlp:StatusCode Value="%s"/></samlp:Status>%s</samlp:Response>`,
		"r"+rand.Text(), at(a.Issued), escape(destination), escape(a.To), escape(a.Issuer), a.Status, assertion)
	if a.SignResponse {
		if response, err = a.sign(response); err != nil {
			return "", err
		}
	}
	if a.Change != nil {
		response = a.Change(response)
	}
	return response, nil
}

// sign inserts a signature after the issuer, as the schema requires.
func (a *Answer) sign(text string) (string, error) {
	doc := etree.NewDocument()
	if err := doc.ReadFromString(text); err != nil {
		return "", err
	}
	by, err := dsig.NewSigningContext(a.Key, [][]byte{a.Certificate.Raw})
	if err != nil {
		return "", err
	}
	by.Canonicalizer = dsig.MakeC14N10ExclusiveCanonicalizerWithPrefixList("")
	if err := by.SetSignatureMethod(a.Method); err != nil {
		return "", err
	}
	signature, err := by.ConstructSignature(doc.Root(), true)
	if err != nil {
		return "", err
	}
	doc.Root().InsertChildAt(1, signature)
	return doc.WriteToString()
}

// encrypt encrypts an assertion with AES-CBC, as AD FS does.
func encrypt(text string, to *x509.Certificate) (string, error) {
	el, err := xmlenc.OAEP().Encrypt(to, []byte(text), nil)
	if err != nil {
		return "", err
	}
	doc := etree.NewDocument()
	doc.SetRoot(el)
	data, err := doc.WriteToString()
	return "<saml:EncryptedAssertion>" + data + "</saml:EncryptedAssertion>", err
}
