package local

import (
	"cmp"
	"crypto/x509"
	"fmt"
	"reflect"
	"slices"

	"github.com/ushercluster/usher/agent/base/charset"
	"github.com/ushercluster/usher/agent/base/durable"
	"github.com/ushercluster/usher/agent/engine"
	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// engineSpec holds everything in the node's configuration that affects one engine.
type engineSpec struct {
	engine.Config
	roots     engine.Trust
	qlik      config.Qlik
	documents string

	// applicationRoots replaces roots, except for Qlik's credentials, which go only where the node's own CAs allow.
	applicationRoots engine.Trust
}

func (s engineSpec) equal(o engineSpec) bool {
	sameRoots := s.roots.Equal(o.roots) && s.applicationRoots.Equal(o.applicationRoots)
	return reflect.DeepEqual(s.Config, o.Config) && sameRoots && s.documents == o.documents && s.qlik == o.qlik
}

// engineSpecs returns the node's engines: those in cfg, and then those that the applications in v define.
func engineSpecs(cfg config.Config, v fsm.View, self peer.ID) (specs []engineSpec, problems []string, err error) {
	var own []engine.Config
	if cfg.HasEngines() {
		if own, err = Configs(cfg); err != nil {
			return nil, nil, err
		}
	}
	own, conflicts := markShared(v, own)
	defined, problems := clusterEngines(v, self, cfg, own)
	problems = append(problems, conflicts...)
	if len(own)+len(defined) == 0 {
		return nil, problems, nil
	}
	roots, err := engineRoots(cfg.Engine.CA)
	if err != nil {
		return nil, nil, err
	}
	for _, ec := range slices.Concat(own, defined) {
		s := engineSpec{Config: ec, roots: roots}
		if s.FromCluster || s.Shared {
			of := v.For(fsm.OwnerOf(v.Applications(), s.Name))
			trust := Trust{s.Name, fsm.EngineCertificateAuthorities.In(of), fsm.EngineCertificateNames.In(of)}
			if err := s.applyNode(cfg); err != nil {
				return nil, nil, err
			}

			// A stored value must not keep the agent from starting, or its other engines from changing.
			if err := s.applyTrust(trust); err != nil {
				problems = append(problems, fmt.Sprintf("%s with all of its certificate settings (%v)", s.Name, err))
			}
		}
		// The cluster must not be able to have this machine's credentials sent to another one.
		if !s.FromCluster || engine.IsLoopback(s.URL) {
			s.API.SecretFile, s.qlik = cfg.Engine.SecretFile, cfg.Engine.Qlik
		}
		// A built-in engine loses its sessions if its spec changes, so the spec omits the settings that do not affect it.
		if s.Builtin {
			s.Health, s.OwnHealth = engine.Probe{Kind: engine.ProbeHTTP, Path: "/healthz"}, true
			s.roots, s.Process, s.TLSName, s.qlik, s.documents = engine.Trust{}, "", "", config.Qlik{}, cfg.Engine.Documents
		}
		if s.servesLibrary() {
			s = librarySpec(ec)
		}
		specs = append(specs, s)
	}
	return specs, problems, nil
}

// Trust has an application's settings for the certificate of one of its engines.
type Trust struct {
	Engine             string
	Authorities, Names []string
}

// applyNode completes an engine that an application defines, from the node's configuration.
func (s *engineSpec) applyNode(cfg config.Config) error {
	// An entry without a name is meant for the engines in the configuration, if that has any.
	var unnamed []string
	if !cfg.HasEngines() || !s.FromCluster {
		unnamed = []string{s.Name}
	}
	processes, err := engine.ParseProcesses(cfg.Engine.Processes, unnamed)
	if err != nil {
		return err
	}
	ofNode, err := engine.ParseTLSNames(cfg.Engine.TLSNames, unnamed)
	if err != nil {
		return err
	}
	s.Process, s.TLSName = processes[s.Name], ofNode[s.Name]
	return nil
}

// applyTrust applies an application's settings after applyNode. If it cannot read all of them, the engine trusts only what it could read.
func (s *engineSpec) applyTrust(trust Trust) error {
	names, namesErr := engine.ParseTLSNames(trust.Names, []string{s.Name})
	s.TLSName = cmp.Or(names[s.Name], s.TLSName)
	if len(trust.Authorities) == 0 {
		return namesErr
	}

	certs, err := engine.ParseAuthorities(trust.Authorities)
	given := x509.NewCertPool()
	for _, cert := range certs {
		given.AddCert(cert)
	}
	s.applicationRoots = engine.Trust{Roots: given, Given: given}
	return cmp.Or(namesErr, err)
}

// maxCAFile limits how many bytes are read from the --engine-ca file.
const maxCAFile = 4 << 20

// engineRoots returns the CAs trusted for engine certificates: the system's and those in file. file may be empty.
func engineRoots(file string) (none engine.Trust, _ error) {
	if file == "" {
		return none, nil
	}
	b, err := durable.ReadStart(file, maxCAFile)
	if err != nil {
		return none, fmt.Errorf("CA certificates for engines (--engine-ca): %w", err)
	}
	pool, err := x509.SystemCertPool()
	if err != nil { // The machine has no system CAs, so only those in the file are trusted.
		pool = x509.NewCertPool()
	}
	text, _ := charset.Decode(b) // A damaged file has no text, and so no certificate.
	if !pool.AppendCertsFromPEM([]byte(text)) {
		return none, fmt.Errorf("CA certificates for engines (--engine-ca): %s contains no certificate in PEM format", file)
	}

	given := x509.NewCertPool()
	given.AppendCertsFromPEM([]byte(text))
	return engine.Trust{Roots: pool, Given: given}, nil
}

// Configs parses the configured engines and their health checks.
func Configs(cfg config.Config) ([]engine.Config, error) {
	var all []engine.Config
	var names []string
	for _, text := range cfg.Engines {
		c, err := engine.ParseFlag(text)
		if err != nil {
			return nil, err
		}
		all, names = append(all, c), append(names, c.Name)
	}
	probes, err := engine.ParseProbes(cfg.Engine.Probes, names)
	if err != nil {
		return nil, err
	}
	processes, err := engine.ParseProcesses(cfg.Engine.Processes, names)
	if err != nil {
		return nil, err
	}
	tlsNames, err := engine.ParseTLSNames(cfg.Engine.TLSNames, names)
	if err != nil {
		return nil, err
	}
	for i := range all {
		all[i].Process, all[i].TLSName = processes[all[i].Name], tlsNames[all[i].Name]
		// An engine's own probes override engine.health.
		if all[i].Health, all[i].OwnHealth = probes(all[i].Name); all[i].OwnHealth || cfg.Engine.Health == "" {
			continue
		}
		if all[i].Health, err = engine.ParseProbe(cfg.Engine.Health); err != nil {
			return nil, err
		}
	}
	return all, nil
}
