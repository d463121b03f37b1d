package locale

// germanSites returns the translations for applications that serve any host, or the files of a library.
func germanSites() map[string]string {
	return map[string]string{
		"* matches every name and address that nothing else has.": "* steht für alle Namen und Adressen, die nicht anderweitig vergeben sind.",
		"library:NAME or library:NAME/FOLDER serves the files of a library.": "library:NAME oder library:NAME/ORDNER liefert die Dateien " +
			"einer Bibliothek aus.",
		"application %s serves every file in %s, now and later; these can write there: %s": "die Anwendung %s liefert jede Datei in %s aus, " +
			"auch jede künftige; dort schreiben können: %s",
		"their scripts can act as any user of what shares its host: %s": "deren Skripte können als jeder Benutzer dessen handeln, was " +
			"denselben Host nutzt: %s",
		"there is no file in %s yet; the folder's name must match exactly, including case": "" +
			"in %s liegt noch keine Datei; der Name des Ordners muss genau stimmen, auch in Groß- und Kleinschreibung",
		"it shares its host with nothing else": "sie teilt ihren Host mit nichts anderem",

		"everyone who can write the library's folder on a node": "alle, die auf einem Knoten in den Ordner der Bibliothek schreiben können",

		"For HTTPS engine URLs, in PEM format: the certificate of their CA, or their own if it is self-signed.": "Für Engine-URLs mit " +
			"HTTPS, im PEM-Format: das Zertifikat ihrer CA oder, wenn es selbstsigniert ist, ihr eigenes.",
		"Enter certificates in PEM format, at most 12 KiB.": "Geben Sie Zertifikate im PEM-Format ein, höchstens 12 KiB.",
		"Trusted certificates":                              "Vertrauenswürdige Zertifikate",

		"administrators":    "Administratoren",
		"token %s":          "Token %s",
		"task %s":           "Aufgabe %s",
		"application %s":    "Anwendung %s",
		"the sign-in pages": "die Anmeldeseiten",
	}
}
