package qlikview

import (
	"fmt"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/base/charset"
)

// MaxSize is the maximum size of an input file, in bytes.
const MaxSize = 1 << 20

const (
	maxElements = 20_000
	maxDepth    = 64

	elementCluster  = "AddCluster"
	elementServer   = "AddQvs"
	elementPassword = "Password"

	elementAuthentication = "Authentication"
	elementTicket         = "GetWebTicket"
)

// Config is a parsed configuration file.
type Config struct {
	Clusters []Cluster
	Left     []Left  // elements outside any cluster that cannot be imported
	Shares   []Value // file share paths found anywhere in the file

	Authentication Authentication
}

// Cluster represents an AddCluster element.
type Cluster struct {
	Line          int
	Name          Value
	LoadBalancing Value
	Servers       []Server
	Left          []Left // sorted by line

	Authentication Authentication // applies to the whole web server
}

// Server represents an AddQvs element: a machine that runs an engine.
type Server struct {
	Line            int
	Machine         Value
	LinkMachineName Value
	Weight          Value
}

// Value is an element's text and line number. A Line of 0 means that the element is absent.
type Value struct {
	Text string
	Line int
}

// Left is an item that is not imported, with advice on what to do instead.
type Left struct {
	Line    int    `json:"line"`
	Machine string `json:"machine,omitempty"` // the machine that the item belongs to
	What    string `json:"what"`
	Instead string `json:"instead"`
}

// Parse reads a file, in UTF-8 or in UTF-16 with a byte order mark. An error names the
// line and the reason.
func Parse(file []byte) (Config, error) {
	top, err := parseFile(file)
	if err != nil {
		return Config{}, err
	}
	c := Config{Shares: top.sharesIn()}
	c.walk(top)
	if len(c.Clusters) == 0 {
		return Config{}, fmt.Errorf("there is no %s in the file: is it the web server's config.xml?", elementCluster)
	}
	return c, nil
}

func parseFile(file []byte) (*element, error) {
	if len(file) > MaxSize {
		return nil, fmt.Errorf("the file is larger than %d bytes: is it the right one?", MaxSize)
	}
	text, err := charset.Decode(file)
	if err != nil {
		return nil, err
	}
	if line := charset.FaultyLine(text); line > 0 {
		return nil, fmt.Errorf("line %d: invalid UTF-8: save the file as UTF-8 or as UTF-16 with a byte order mark", line)
	}
	return parseTree(text)
}

// walk searches e for clusters and authentication settings, and lists all other elements in c.Left.
func (c *Config) walk(e *element) {
	for _, child := range e.children {
		switch {
		case child.name == elementCluster:
			c.Clusters = append(c.Clusters, clusterOf(child))
		case child.hasCluster:
			c.walk(child)
		case child.name == elementAuthentication && len(child.children) > 0:
			c.Left = append(c.Left, c.Authentication.read(child)...)
		case child.name == elementTicket:
			if len(child.children) > 0 { // some trusted callers are configured
				c.Left = append(c.Left, Left{
					Line: child.line, What: child.name,
					Instead: "have the portal that signs users in send the doors a signed token, and run usher setting set user.source jwt",
				})
			}
		default:
			c.Left = append(c.Left, unknown(child))
		}
	}
}

func clusterOf(e *element) Cluster {
	c := Cluster{Line: e.line}
	for _, child := range e.children {
		switch child.name {
		case "Name":
			c.Left = append(c.Left, c.Name.set(child)...)
		case "LoadBalancing":
			c.Left = append(c.Left, c.LoadBalancing.set(child)...)
		case elementServer:
			s, left := serverOf(child)
			c.Servers, c.Left = append(c.Servers, s), append(c.Left, left...)
		default:
			c.Left = append(c.Left, unknown(child))
		}
	}
	return c
}

func serverOf(e *element) (Server, []Left) {
	s := Server{Line: e.line}
	var left []Left
	for _, child := range e.children {
		switch child.name {
		case "Machine":
			left = append(left, s.Machine.set(child)...)
		case "LinkMachineName":
			left = append(left, s.LinkMachineName.set(child)...)
		case "Weight":
			left = append(left, s.Weight.set(child)...)
		default:
			left = append(left, adviceFor(child)...)
		}
	}
	if link := s.LinkMachineName; link.Text != "" && !strings.EqualFold(link.Text, s.machine().Text) {
		left = append(left, linkNameAdvice(link))
	}
	for i := range left {
		left[i].Machine = clip(s.machine().Text)
	}
	return s, left
}

// machine returns Machine, or LinkMachineName if Machine is empty.
func (s Server) machine() Value {
	if s.Machine.Text != "" {
		return s.Machine
	}
	return s.LinkMachineName
}

// set stores an element's text in v. If the element is repeated, the first one wins.
func (v *Value) set(e *element) []Left {
	if v.Line != 0 {
		return []Left{{Line: e.line, What: e.name, Instead: fmt.Sprintf("no action needed: the value in line %d is used", v.Line)}}
	}
	*v = Value{e.value(), e.line}
	var left []Left
	for _, child := range e.children {
		left = append(left, unknown(child))
	}
	return left
}

// Pick returns the cluster with the given name, ignoring case, or the only cluster if name is "". The result's Left also includes
// the items outside any cluster.
func (c Config) Pick(name string) (Cluster, error) {
	var fit []Cluster
	var all []string
	for _, k := range c.Clusters {
		all = append(all, fmt.Sprintf("%s (line %d)", clip(k.Name.Text), k.Line))
		if name == "" || strings.EqualFold(name, k.Name.Text) {
			fit = append(fit, k)
		}
	}
	switch {
	case len(fit) == 0:
		return Cluster{}, fmt.Errorf("there is no cluster %s in the file, only %s", clip(name), strings.Join(all, ", "))
	case len(fit) > 1 && name == "":
		return Cluster{}, fmt.Errorf("there are %d clusters in the file: %s", len(fit), strings.Join(all, ", "))
	case len(fit) > 1:
		return Cluster{}, fmt.Errorf("%d clusters in the file are called %s: %s", len(fit), clip(name), strings.Join(all, ", "))
	}
	k := fit[0]
	k.Left, k.Authentication = slices.Concat(c.Left, k.Left), c.Authentication
	slices.SortStableFunc(k.Left, byLine)
	return k, nil
}

func byLine(a, b Left) int { return a.Line - b.Line }
