package locale

// germanConsoleSafeguards returns the translations of the console's questions and warnings about what a change or an outage means.
func germanConsoleSafeguards() map[string]string {
	return map[string]string{
		"%s could not reach %s for %s from %s":                                        "%s konnte %s %s lang nicht erreichen, ab %s",
		"%s has not reached %s since %s":                                              "%s erreicht %s seit %s nicht",
		"Make this change anyway":                                                     "Trotzdem ändern",
		"To continue, select the files again.":                                        "Wählen Sie die Dateien erneut aus, um fortzufahren.",
		"The change was made, with warnings":                                          "Die Änderung wurde mit Warnungen ausgeführt",
		"New sessions will go to other nodes.":                                        "Neue Sitzungen gehen an andere Knoten.",
		"Created by":                                                                  "Erstellt von",
		"Close a database before you upload it, and do not upload its journal.":       "Schließen Sie eine Datenbank vor dem Hochladen, und laden Sie ihr Journal nicht hoch.",
		"Its replacement does not get these files.":                                   "Sein Ersatz erhält diese Dateien nicht.",
		"Make this change although it ends open pages":                                "Ändern, obwohl das offene Seiten beendet",
		"The archived logs are deleted on all nodes.":                                 "Die archivierten Protokolle werden auf allen Knoten gelöscht.",
		"The same server still takes users as %s. Drain that too before you stop it.": "Derselbe Server nimmt als %s weiterhin Benutzer an. Lassen Sie auch diese Engine auslaufen, bevor Sie ihn stoppen.",
	}
}
