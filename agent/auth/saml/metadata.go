package saml

import (
	"bytes"
	"cmp"
	"crypto/x509"
	"encoding/base64"
	"encoding/xml"
	"errors"
	"fmt"
	"io"
	"net/url"
	"slices"
	"strings"

	wire "github.com/crewjam/saml"

	"github.com/ushercluster/usher/agent/auth/internal/discovery"
)

// MaxMetadata limits the size of a provider's original metadata. That of AD FS is about 100 KiB.
const MaxMetadata = 1 << 20

// metadata is the part of a provider's metadata (saml-metadata-2.0-os) that is needed to sign users in.
type metadata struct {
	XMLName      xml.Name `xml:"urn:oasis:names:tc:SAML:2.0:metadata EntityDescriptor"`
	EntityID     string   `xml:"entityID,attr"`
	Role         *role    `xml:"urn:oasis:names:tc:SAML:2.0:metadata IDPSSODescriptor"`
	certificates []*x509.Certificate
	at           string // URL of the sign-in page
}

type role struct {
	WantsSigned bool       `xml:"WantAuthnRequestsSigned,attr,omitempty"`
	Protocols   string     `xml:"protocolSupportEnumeration,attr"`
	Keys        []key      `xml:"urn:oasis:names:tc:SAML:2.0:metadata KeyDescriptor"`
	SignOn      []endpoint `xml:"urn:oasis:names:tc:SAML:2.0:metadata SingleSignOnService"`
}

type key struct {
	Use  string `xml:"use,attr,omitempty"`
	Info struct {
		Data struct {
			Certificates []string `xml:"http://www.w3.org/2000/09/xmldsig# X509Certificate"`
		} `xml:"http://www.w3.org/2000/09/xmldsig# X509Data"`
	} `xml:"http://www.w3.org/2000/09/xmldsig# KeyInfo"`
}

type endpoint struct {
	Binding  string `xml:"Binding,attr"`
	Location string `xml:"Location,attr"`
}

// readMetadata parses a document and returns the provider with the given entity ID, or the only provider if entityID is empty.
func readMetadata(document []byte, entityID string) (*metadata, error) {
	if len(document) > MaxMetadata {
		return nil, fmt.Errorf("it is larger than %d KiB", MaxMetadata>>10)
	}
	var found []*metadata
	d := xml.NewDecoder(bytes.NewReader(document))
	for depth := 0; ; {
		token, err := d.Token()
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil {
			return nil, fmt.Errorf("it is not valid XML: %w", err)
		}
		switch t := token.(type) {
		case xml.Directive:
			return nil, errors.New("it has a DTD")
		case xml.EndElement:
			depth--
		case xml.StartElement:
			if t.Name.Local != "EntityDescriptor" {
				if depth++; depth > maxDepth {
					return nil, fmt.Errorf("it has more than %d levels of nesting", maxDepth)
				}
				continue
			}
			m := &metadata{}
			if err := d.DecodeElement(m, &t); err != nil {
				return nil, fmt.Errorf("it cannot be read: %w", err)
			}
			if m.Role != nil && (entityID == "" || m.EntityID == entityID) {
				found = append(found, m)
			}
		}
	}
	switch {
	case len(found) == 0 && entityID != "":
		return nil, fmt.Errorf("it contains no identity provider with the entity ID %.256q", entityID)
	case len(found) == 0:
		return nil, errors.New("it contains no identity provider (IDPSSODescriptor): is it an application's metadata?")
	case len(found) > 1:
		return nil, fmt.Errorf("it contains %d providers: choose one by its entity ID", len(found))
	}
	return found[0], found[0].complete()
}

// complete validates the metadata and extracts the sign-in URL and the signing certificates.
func (m *metadata) complete() error {
	if m.EntityID = strings.TrimSpace(m.EntityID); m.EntityID == "" {
		return errors.New("its provider has no entityID")
	}
	at := slices.IndexFunc(m.Role.SignOn, func(e endpoint) bool { return e.Binding == wire.HTTPRedirectBinding })
	if at < 0 {
		return errors.New("its provider has no page to which browsers can be redirected (SingleSignOnService, HTTP-Redirect)")
	}
	m.at = strings.TrimSpace(m.Role.SignOn[at].Location)
	if u, err := url.Parse(m.at); err != nil || !discovery.IsSafe(u) {
		return fmt.Errorf("its provider signs users in at %.128q, which is neither https nor on this machine", m.at)
	}
	var bad error
	for _, k := range m.Role.Keys {
		if k.Use == "encryption" {
			continue
		}
		for _, text := range k.Info.Data.Certificates {
			der, err := base64.StdEncoding.DecodeString(strings.Join(strings.Fields(text), ""))
			if err == nil {
				var c *x509.Certificate
				if c, err = x509.ParseCertificate(der); err == nil {
					m.certificates = append(m.certificates, c)
					continue
				}
			}
			bad = err
		}
	}
	if len(m.certificates) == 0 {
		return fmt.Errorf("its provider has no readable signing certificate: %w", cmp.Or(bad, errors.New("there is none")))
	}
	return nil
}

// short returns the metadata as XML for storage, without the parts that usher does not need.
func (m *metadata) short() string {
	out := metadata{EntityID: m.EntityID, Role: &role{
		WantsSigned: m.Role.WantsSigned, Protocols: protocol,
		SignOn: []endpoint{{wire.HTTPRedirectBinding, m.at}}, Keys: []key{{Use: "signing"}},
	}}
	all := &out.Role.Keys[0].Info.Data.Certificates
	for _, c := range m.certificates {
		*all = append(*all, base64.StdEncoding.EncodeToString(c.Raw))
	}
	b, err := xml.MarshalIndent(out, "", " ")
	if err != nil {
		panic(err) // Marshaling these fields cannot fail.
	}
	return string(b)
}

const protocol = "urn:oasis:names:tc:SAML:2.0:protocol"

// forLibrary converts the metadata to the SAML library's type.
func (m *metadata) forLibrary() *wire.EntityDescriptor {
	signing := wire.KeyDescriptor{Use: "signing"}
	for _, c := range m.certificates {
		signing.KeyInfo.X509Data.X509Certificates = append(signing.KeyInfo.X509Data.X509Certificates,
			wire.X509Certificate{Data: base64.StdEncoding.EncodeToString(c.Raw)})
	}
	return &wire.EntityDescriptor{EntityID: m.EntityID, IDPSSODescriptors: []wire.IDPSSODescriptor{{
		SSODescriptor:        wire.SSODescriptor{RoleDescriptor: wire.RoleDescriptor{KeyDescriptors: []wire.KeyDescriptor{signing}}},
		SingleSignOnServices: []wire.Endpoint{{Binding: wire.HTTPRedirectBinding, Location: m.at}},
	}}}
}

// Shorten validates a metadata document. It returns the parts that usher needs, and the provider's entity ID.
func Shorten(document, entityID string) (short, id string, err error) {
	m, err := readMetadata([]byte(document), entityID)
	if err != nil {
		return "", "", fmt.Errorf("the provider's metadata: %w", err)
	}
	return m.short(), m.EntityID, nil
}
