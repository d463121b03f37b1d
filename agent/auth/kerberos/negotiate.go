package kerberos

import (
	"bytes"
	"encoding/asn1"
	"slices"

	"golang.org/x/crypto/cryptobyte"
	tag "golang.org/x/crypto/cryptobyte/asn1"

	"github.com/ushercluster/usher/agent/auth/account"
)

// Identifiers of the mechanisms and tokens that browsers send.
var (
	spnego       = asn1.ObjectIdentifier{1, 3, 6, 1, 5, 5, 2}
	kerberos5    = asn1.ObjectIdentifier{1, 2, 840, 113554, 1, 2, 2}
	kerberosOld  = asn1.ObjectIdentifier{1, 2, 840, 48018, 1, 2, 2} // Windows' truncated OID for kerberos5: [MS-SPNG] 3.1.5.2
	isRequest    = []byte{1, 0}                                     // RFC 4121 4.1
	isNTLM       = []byte("NTLMSSP\x00")
	application0 = tag.Tag(0x60)
)

func inTag(n uint8) tag.Tag { return tag.Tag(n).Constructed().ContextSpecific() }

// request extracts the Kerberos request (AP-REQ) from a Negotiate token.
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
		if len(token) == 0 || !slices.ContainsFunc(methods[:1], isKerberos) { // The token belongs to the first mechanism.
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
	return account.Fail(account.Refused, "the browser has no Kerberos ticket for this site and offered NTLM or another mechanism: "+
		"its machine is outside the domain, or no account has the service principal name")
}

func errGarbage() error {
	return account.Fail(account.Unbelieved, "the browser's token is not a Kerberos ticket")
}

// unwrap splits a token into its mechanism and its payload (RFC 2743 3.1).
func unwrap(token []byte) (method asn1.ObjectIdentifier, rest []byte, ok bool) {
	s, in := cryptobyte.String(token), cryptobyte.String(nil)
	ok = s.ReadASN1(&in, application0) && s.Empty() && in.ReadASN1ObjectIdentifier(&method)
	return method, in, ok
}

// offered parses a NegTokenInit (RFC 4178 4.2.1). It returns the mechanisms in the browser's order of preference, and the token for
// the first.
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
