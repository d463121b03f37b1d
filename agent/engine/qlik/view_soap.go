package qlik

import (
	"bytes"
	"context"
	"encoding/base64"
	"encoding/xml"
	"fmt"
	"net/http"
	"strings"

	"github.com/Azure/go-ntlmssp"

	"github.com/ushercluster/usher/agent/base/hint"
	"github.com/ushercluster/usher/agent/engine"
)

// qmsNamespace is the namespace of the oldest version of the API, which later versions of QlikView still offer.
const qmsNamespace = "http://ws.qliktech.com/QMS/11/"

// qmsClient calls the QlikView Management Service.
type qmsClient struct {
	transport           *http.Transport
	url, user, password string
}

// param is a parameter of an operation. The service ignores parameters that are not in the schema's order.
type param struct{ name, value string }

// call runs an operation and decodes its response element into out. It fetches a service key each time, because keys soon expire.
func (c *qmsClient) call(ctx context.Context, operation string, out any, params ...param) error {
	var key struct {
		Value string `xml:"GetTimeLimitedServiceKeyResult"`
	}
	if err := c.post(ctx, "GetTimeLimitedServiceKey", "", &key, nil); err != nil {
		return err
	}
	if key.Value == "" {
		return unexpected("GetTimeLimitedServiceKey", "it has no key")
	}
	return c.post(ctx, operation, key.Value, out, params)
}

func (c *qmsClient) post(ctx context.Context, operation, key string, out any, params []param) error {
	header := http.Header{"Content-Type": {"text/xml; charset=utf-8"}, "SOAPAction": {`"` + qmsNamespace + "IQMS/" + operation + `"`}}
	if key != "" {
		header.Set("X-Service-Key", key)
	}
	resp, err := c.exchange(ctx, header, envelope(operation, params))
	if err != nil {
		return err
	}
	if resp.denied() {
		return hint.With(fail(engine.CodeDenied, "QlikView rejected %s with status %d", c.user, resp.status),
			"check the password, and that the account is in the groups QlikView Management API and QlikView EDX")
	}
	return parseEnvelope(operation, resp, out)
}

// exchange sends a request, and authenticates the connection if the service demands it. ntlmssp.Negotiator would report a
// connection that breaks during the handshake as a wrong password.
func (c *qmsClient) exchange(ctx context.Context, header http.Header, body []byte) (response, error) {
	for step := 0; ; step++ {
		resp, err := roundTrip(ctx, c.transport, http.MethodPost, c.url, header, body)
		if err != nil || resp.status != http.StatusUnauthorized || step == 2 {
			return resp, err
		}
		scheme, token := ntlmChallenge(resp.header)
		switch {
		case scheme == "", step == 1 && len(token) == 0:
			return resp, hint.With(fail(engine.CodeDenied, "%s does not offer NTLM", c.url), "check the address, and allow NTLM on that server")
		case step == 0:
			token, err = ntlmssp.NewNegotiateMessage("", "")
		default:
			token, err = ntlmssp.NewAuthenticateMessage(token, c.user, c.password, nil)
		}
		if err != nil {
			return resp, unexpected("the NTLM handshake", err)
		}
		header.Set("Authorization", scheme+" "+base64.StdEncoding.EncodeToString(token))
	}
}

// ntlmChallenge returns an offered scheme that can carry NTLM, or "", and its token.
func ntlmChallenge(h http.Header) (string, []byte) {
	for _, scheme := range []string{"NTLM", "Negotiate"} {
		for offer := range strings.SplitSeq(strings.Join(h.Values("Www-Authenticate"), ","), ",") {
			if name, text, _ := strings.Cut(strings.TrimSpace(offer), " "); strings.EqualFold(name, scheme) {
				token, _ := base64.StdEncoding.DecodeString(text) // the handshake rejects a damaged token
				return scheme, token
			}
		}
	}
	return "", nil
}

func envelope(operation string, params []param) []byte {
	var b bytes.Buffer
	fmt.Fprintf(&b, `<s:Envelope xmlns:s="http://schemas.xmlsoap.org/soap/envelope/"><s:Body><%s xmlns=%q>`, operation, qmsNamespace)
	for _, p := range params {
		b.WriteString("<" + p.name + ">")
		xml.Escape(&b, []byte(p.value))
		b.WriteString("</" + p.name + ">")
	}
	fmt.Fprintf(&b, "</%s></s:Body></s:Envelope>", operation)
	return b.Bytes()
}

// parseEnvelope decodes the response element of an operation into out, or returns the fault.
func parseEnvelope(operation string, resp response, out any) error {
	var e struct {
		XMLName xml.Name `xml:"Envelope"`
		Body    struct {
			Raw     []byte `xml:",innerxml"`
			Element struct {
				XMLName xml.Name
				Fault   string `xml:"faultstring"`
			} `xml:",any"`
		}
	}
	err := xml.Unmarshal(resp.body, &e)
	switch name := e.Body.Element.XMLName.Local; {
	case name == "Fault":
		return fail(engine.CodeFailed, "QlikView refused %s: %.600s", operation, e.Body.Element.Fault)
	case resp.status != http.StatusOK:
		return unexpected(operation, fmt.Sprintf("status %d", resp.status))
	case err != nil:
		return unexpected(operation, err)
	case name != operation+"Response":
		return unexpected(operation, fmt.Sprintf("it contains the element %q", name))
	}
	if err := xml.Unmarshal(e.Body.Raw, out); err != nil {
		return unexpected(operation, err)
	}
	return nil
}
