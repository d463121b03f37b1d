package main

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/ushercluster/usher/agent/base/testkit"
)

const (
	mit = "Permission is hereby granted, free of charge, to any person\nobtaining a copy of this software"
	bsd = "> Redistribution and use in source and binary forms, with or without\n> modification, are permitted"
	// noName is only part of the BSD endorsement clause, because the rest contains the copyright holder's name.
	noName = "may be used to endorse or promote products\nderived from this software"
	isc    = "Permission to use, copy, modify, and distribute this software for any purpose with or without fee is hereby granted"
	apache = `Licensed under the Apache License, Version 2.0 (the "License");`
	mpl    = "This Source Code Form is subject to the terms of the Mozilla Public License, v. 2.0."
)

func TestIdentifyRecognizesOnlyKnownLicenseTexts(t *testing.T) {
	tests := []struct{ name, file, want string }{
		{"MIT", mit, "MIT"},
		{"two clauses", bsd, "BSD-2-Clause"},
		{"three clauses", bsd + noName, "BSD-3-Clause"},
		{"three clauses, and two for a file of others", bsd + noName + "\n" + bsd, "BSD-3-Clause AND BSD-2-Clause"},
		{"ISC", isc, "ISC"},
		{"Apache", apache, "Apache-2.0"},
		{"Apache, whole", "TERMS AND CONDITIONS FOR USE, REPRODUCTION, AND DISTRIBUTION\n" + apache, "Apache-2.0"},
		{"Apache, without the notice", "TERMS AND CONDITIONS FOR USE, REPRODUCTION, AND DISTRIBUTION", "Apache-2.0"},
		{"Mozilla", mpl, "MPL-2.0"},
		{"two licences", mit + "\n" + apache, "MIT AND Apache-2.0"},
		{"a name is no licence", "MIT License", ""},
		{"another licence", "GNU GENERAL PUBLIC LICENSE Version 3", ""},
		{"a condition behind it", mit + strings.Repeat(" and you may not sell it", 40), ""},
		{"empty", "", ""},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			got, err := identify(tt.file)
			if got != tt.want || errors.Is(err, errUnknown) != (tt.want == "") {
				t.Errorf("identify() = %q, %v, want %q", got, err, tt.want)
			}
		})
	}
}

func TestModuleNeedsExactlyOneLicenseFile(t *testing.T) {
	tests := []struct {
		name  string
		files []string
		known bool
	}{
		{"usual", []string{"LICENSE", "license.go", "README.md"}, true},
		{"with an ending", []string{"LICENSE.txt"}, true},
		{"none", []string{"README.md"}, false},
		{"two", []string{"LICENSE-MIT", "LICENSE-APACHE"}, false},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			dir := t.TempDir()
			for _, f := range tt.files {
				testkit.OK(t, os.WriteFile(filepath.Join(dir, f), []byte(mit), 0o600))
			}
			if got, err := licenseOf(dir); (err == nil) != tt.known || errors.Is(err, errUnknown) == tt.known {
				t.Errorf("licenseOf(%v) = %q, %v, want a known license: %t", tt.files, got, err, tt.known)
			}
		})
	}
}
