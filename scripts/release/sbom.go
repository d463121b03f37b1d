package main

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"debug/buildinfo"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"runtime/debug"
	"slices"
	"strings"
)

// binary is a released executable and its build information.
type binary struct {
	name string
	sum  string // SHA-256, in hex
	info *debug.BuildInfo
}

func readBinary(path string) (binary, error) {
	file, err := os.ReadFile(path)
	if err != nil {
		return binary{}, err
	}
	info, err := buildinfo.Read(bytes.NewReader(file))
	if err != nil {
		return binary{}, fmt.Errorf("read what %s is built of: %w", path, err)
	}
	return binary{name: filepath.Base(path), sum: fmt.Sprintf("%x", sha256.Sum256(file)), info: info}, nil
}

// The parts of CycloneDX 1.6 (https://cyclonedx.org/docs/1.6/json/) that are used here.
type (
	bom struct {
		Schema       string       `json:"$schema"`
		Format       string       `json:"bomFormat"`
		Spec         string       `json:"specVersion"`
		Serial       string       `json:"serialNumber,omitempty"`
		Version      int          `json:"version"`
		Metadata     metadata     `json:"metadata"`
		Components   []component  `json:"components"`
		Dependencies []dependency `json:"dependencies"`
	}
	metadata struct {
		Timestamp string    `json:"timestamp,omitempty"`
		Component component `json:"component"`
	}
	component struct {
		Type       string     `json:"type"`
		Ref        string     `json:"bom-ref"`
		Name       string     `json:"name"`
		Version    string     `json:"version,omitempty"`
		Hashes     []hash     `json:"hashes,omitempty"`
		Licenses   []license  `json:"licenses,omitempty"`
		PURL       string     `json:"purl,omitempty"`
		Properties []property `json:"properties,omitempty"`
	}
	hash struct {
		Alg     string `json:"alg"`
		Content string `json:"content"`
	}
	license struct {
		Expression string `json:"expression"`
	}
	property struct {
		Name  string `json:"name"`
		Value string `json:"value"`
	}
	dependency struct {
		Ref string   `json:"ref"`
		On  []string `json:"dependsOn,omitempty"`
	}
)

// bill returns the SBOM of a release: its binaries and the modules linked into each. The output is reproducible regardless of the
// binaries' order, because the timestamp is the commit's and the serial number is a hash of the content.
func bill(binaries []binary, linked []module, own string) ([]byte, error) {
	if len(binaries) == 0 {
		return nil, errors.New("there is no binary to describe")
	}
	binaries = slices.SortedFunc(slices.Values(binaries), func(a, b binary) int { return cmp.Compare(a.name, b.name) })
	first := binaries[0].info
	usher := library(first.Main.Path, first.Main.Version, own)
	usher.Type, usher.Name = "application", "usher"
	b := bom{
		Schema: "http://cyclonedx.org/schema/bom-1.6.schema.json", Format: "CycloneDX", Spec: "1.6", Version: 1,
		Metadata: metadata{Timestamp: setting(first, "vcs.time"), Component: usher},
	}
	libraries := make(map[string]component)
	of := dependency{Ref: usher.Ref}
	for _, bin := range binaries {
		if bin.info.Main != first.Main || setting(bin.info, "vcs.revision") != setting(first, "vcs.revision") {
			return nil, fmt.Errorf("%s and %s are not of one commit", bin.name, binaries[0].name)
		}
		parts, err := partsOf(bin, linked)
		if err != nil {
			return nil, err
		}
		b.Components = append(b.Components, file(bin))
		of.On = append(of.On, "file:"+bin.name)
		on := dependency{Ref: "file:" + bin.name}
		for _, p := range parts {
			libraries[p.Ref] = p
			on.On = append(on.On, p.Ref)
		}
		b.Dependencies = append(b.Dependencies, on)
	}
	b.Dependencies = append([]dependency{of}, b.Dependencies...)
	for _, ref := range slices.Sorted(maps.Keys(libraries)) {
		b.Components = append(b.Components, libraries[ref])
	}
	return b.sealed()
}

// sealed encodes the SBOM with a serial number derived from its content, a version 8 UUID (RFC 9562).
func (b bom) sealed() ([]byte, error) {
	text, err := json.Marshal(b)
	if err != nil {
		return nil, err
	}
	id := sha256.Sum256(text)
	id[6], id[8] = id[6]&0x0f|0x80, id[8]&0x3f|0x80
	b.Serial = fmt.Sprintf("urn:uuid:%x-%x-%x-%x-%x", id[:4], id[4:6], id[6:8], id[8:10], id[10:16])
	text, err = json.MarshalIndent(b, "", "  ")
	return append(text, '\n'), err
}

// partsOf returns the modules that are linked into a binary, starting with the standard library.
func partsOf(bin binary, linked []module) ([]component, error) {
	version, _, _ := strings.Cut(strings.TrimPrefix(bin.info.GoVersion, "go"), " ")
	parts := []component{library("stdlib", version, "BSD-3-Clause")}
	for _, d := range bin.info.Deps {
		i := slices.IndexFunc(linked, func(m module) bool { return m.Path == d.Path && m.Version == d.Version })
		if d.Replace != nil || i < 0 {
			return nil, fmt.Errorf("%s holds %s %s, which this tree does not link: build it from this tree", bin.name, d.Path, d.Version)
		}
		c := library(d.Path, d.Version, linked[i].license)
		// This is a property and not a hash of the component, because go.sum hashes a list of the module's files.
		c.Properties = []property{{Name: "go.sum", Value: d.Sum}}
		parts = append(parts, c)
	}
	return parts, nil
}

// file returns the component for a binary. Its properties record how to rebuild it.
func file(bin binary) component {
	c := component{
		Type: "file", Ref: "file:" + bin.name, Name: bin.name, Version: bin.info.Main.Version,
		Hashes:     []hash{{Alg: "SHA-256", Content: bin.sum}},
		Properties: []property{{Name: "go", Value: bin.info.GoVersion}},
	}
	for _, s := range bin.info.Settings {
		c.Properties = append(c.Properties, property{Name: "go.build." + s.Key, Value: s.Value})
	}
	return c
}

// library returns the component for a Go module. Its package URL also serves as its reference.
func library(path, version, spdx string) component {
	purl := "pkg:golang/" + strings.ToLower(path) + "@" + strings.ReplaceAll(version, "+", "%2B")
	return component{
		Type: "library", Ref: purl, Name: path, Version: version, PURL: purl,
		Licenses: []license{{Expression: spdx}},
	}
}

func setting(info *debug.BuildInfo, key string) string {
	for _, s := range info.Settings {
		if s.Key == key {
			return s.Value
		}
	}
	return ""
}
