package kerberos

import (
	"bytes"
	"encoding/asn1"
	"slices"

	"golang.org/x/crypto/cryptobyte"
	tag "golang.org/x/crypto/cryptobyte/asn1"

	"github.com/ushercluster/usher/agent/auth/account"
)

// What browsers offer, by its number.
var (
	spnego       = asn1.ObjectIdentifier{1, 3, 6, 1, 5, 5, 2}
	kerberos5    = asn1.ObjectIdentifier{1, 2, 840, 113554, 1, 2, 2}
	kerberosOld  = asn1.ObjectIdentifier{1, 2, 840, 48018, 1, 2, 2} // the same by a slip, for ever since: [MS-SPNG] 3.1.5.2
	isRequest    = []byte{1, 0}                                     // RFC 4121 4.1
	isNTLM       = []byte("NTLMSSP\x00")
	application0 = tag.Tag(0x60)
)

func inTag(n uint8) tag.Tag { return tag.Tag(n).Constructed().ContextSpecific() }

// request finds the Kerberos request (AP-REQ) in what a browser sends after "Negotiate".
func request(token []byte) ([]byte, error) {
	if bytes.HasPrefix(token, isNTLM) {
		return nil, errNTLM()
	}
	method, rest, ok := unwrap(token)
	if ok && method.Equal(spnego) {
		var methods []asn1.ObjectIdentifier
		if methods, token, ok = offered(rest); !ok {
			return nil, errGarbage()
		}
		if len(token) == 0 || !slices.ContainsFunc(methods[:1], isKerberos) { // the token is for the first one
			return nil, errNTLM()
		}
		method, rest, ok = unwrap(token)
	}
	if !ok || !isKerberos(method) || !bytes.HasPrefix(rest, isRequest) {
		return nil, errGarbage()
	}
	return rest[len(isRequest):], nil
}

func isKerberos(method asn1.ObjectIdentifier) bool {
	return method.Equal(kerberos5) || method.Equal(kerberosOld)
}

func errNTLM() error {
	return account.Fail(account.Refused, "the browser has no Kerberos ticket for this site, and offers NTLM or the like: its machine is outside of the domain, or no account there has the service's name")
}

func errGarbage() error {
	return account.Fail(account.Unbelieved, "what the browser has sent is no Kerberos ticket")
}

// unwrap reads which method a token is for (RFC 2743 3.1).
func unwrap(token []byte) (method asn1.ObjectIdentifier, rest []byte, ok bool) {
	s, in := cryptobyte.String(token), cryptobyte.String(nil)
	ok = s.ReadASN1(&in, application0) && s.Empty() && in.ReadASN1ObjectIdentifier(&method)
	return method, in, ok
}

// offered reads a NegTokenInit (RFC 4178 4.2.1): the methods, the browser's favourite first, and a token for that one.
func offered(b []byte) (methods []asn1.ObjectIdentifier, token []byte, ok bool) {
	s := cryptobyte.String(b)
	var in, list, inner cryptobyte.String
	if !s.ReadASN1(&in, inTag(0)) || !s.Empty() || !in.ReadASN1(&in, tag.SEQUENCE) || !in.ReadASN1(&list, inTag(0)) || !list.ReadASN1(&list, tag.SEQUENCE) {
		return nil, nil, false
	}
	for !list.Empty() {
		var m asn1.ObjectIdentifier
		if !list.ReadASN1ObjectIdentifier(&m) {
			return nil, nil, false
		}
		methods = append(methods, m)
	}
	var has bool
	if !in.SkipOptionalASN1(inTag(1)) || !in.ReadOptionalASN1(&inner, &has, inTag(2)) || has && !inner.ReadASN1(&inner, tag.OCTET_STRING) {
		return nil, nil, false
	}
	return methods, inner, len(methods) > 0
}
