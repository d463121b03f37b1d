package locale

// germanConsoleReceivers returns the translations for the console's page on receivers.
func germanConsoleReceivers() map[string]string {
	return map[string]string{
		"Webhooks and mailboxes":           "Webhooks und Postfächer",
		"Filters":                          "Filter",
		"Last delivery":                    "Letzte Zustellung",
		"Undelivered":                      "Nicht zugestellt",
		"New receiver":                     "Neuer Empfänger",
		"Receivers":                        "Empfänger",
		"Webhook URL or e-mail address":    "Webhook-URL oder E-Mail-Adresse",
		"Edit the receiver %s":             "Empfänger %s bearbeiten",
		"Leave empty to keep the address.": "Leer lassen, um die Adresse beizubehalten.",
		"Message format":                   "Nachrichtenformat",
		"derived from the address":         "aus der Adresse abgeleitet",
		"E-mail message":                   "E-Mail",
		"of any severity":                  "jedes Schweregrads",
		"only critical ones":               "nur kritische",
		"Alarm codes":                      "Alarmcodes",
		"Affected objects":                 "Betroffene Objekte",
		"Private CA (PEM)":                 "Eigene CA (PEM)",
		"Remove the receiver %s?":          "Empfänger %s entfernen?",
		"Delivered to %s.":                 "An %s zugestellt.",
		"Not delivered to %s: %s.":         "Nicht an %s zugestellt: %s.",
		"Its address and its undelivered alarms are deleted.":                                                   "Seine Adresse und seine nicht zugestellten Alarme werden gelöscht.",
		"One pattern per line, such as %s. Leave empty for all.":                                                "Ein Muster pro Zeile, etwa %s. Für alle leer lassen.",
		"No receivers. Add one to be notified when alarms begin and end.":                                       "Keine Empfänger. Legen Sie einen an, um über Beginn und Ende von Alarmen benachrichtigt zu werden.",
		"The address is stored encrypted and never shown. E-mail needs the settings smtp.server and smtp.from.": "Die Adresse wird verschlüsselt gespeichert und nie angezeigt. E-Mail erfordert die Einstellungen smtp.server und smtp.from.",
	}
}
