package locale

// germanConsoleSafeguards returns the translations of the console's questions and warnings about what a change or an outage means.
func germanConsoleSafeguards() map[string]string {
	return map[string]string{
		"%s could not reach %s for %s from %s": "%s konnte %s %s lang nicht erreichen, ab %s",
		"%s has not reached %s since %s":       "%s erreicht %s seit %s nicht",
		"Make this change anyway":              "Trotzdem ändern",
		"The change was made, with warnings":   "Die Änderung wurde mit Warnungen ausgeführt",
		"New sessions will go to other nodes.": "Neue Sitzungen gehen an andere Knoten.",
		"Created by":                           "Erstellt von",
		"Close a database before you upload it, and do not upload its journal.":       "Schließen Sie eine Datenbank vor dem Hochladen, und laden Sie ihr Journal nicht hoch.",
		"Its replacement does not get these files.":                                   "Sein Ersatz erhält diese Dateien nicht.",
		"Make this change although it ends open pages":                                "Ändern, obwohl das offene Seiten beendet",
		"The archived logs are deleted on all nodes.":                                 "Die archivierten Protokolle werden auf allen Knoten gelöscht.",
		"The same server still takes users as %s. Drain that too before you stop it.": "Derselbe Server nimmt als %s weiterhin Benutzer an. Lassen Sie auch diese Engine auslaufen, bevor Sie ihn stoppen.",

		"This file changes nothing.":                                 "Diese Datei ändert nichts.",
		"The cluster keeps these objects, which the file omits: %s.": "Der Cluster behält diese Objekte, die in der Datei fehlen: %s.",
		"Give up the output that the script has collected":           "Die Ausgabe aufgeben, die das Skript gesammelt hat",
		"Continue without the data that the app has saved":           "Ohne die Daten fortfahren, die die App gespeichert hat",
		"Select the file again.":                                     "Wählen Sie die Datei erneut aus.",
		"Enter this again, because pages never keep a secret.":       "Geben Sie dies erneut ein, weil Seiten nie ein Geheimnis behalten.",
	}
}
