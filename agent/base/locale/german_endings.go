package locale

// germanEndings returns the translations of the reasons for which a door ends a user's work.
func germanEndings() map[string]string {
	return map[string]string{
		"disconnected": "getrennt",

		"An operator closed the session.":                                                  "Ein Operator hat die Sitzung beendet.",
		"An operator moved the session to another engine.":                                 "Ein Operator hat die Sitzung auf eine andere Engine verschoben.",
		"A drain reached its deadline.":                                                    "Die Frist für das Auslaufen ist abgelaufen.",
		"A drain did not wait for a tab that had been closed.":                             "Das Auslaufen hat nicht auf einen geschlossenen Tab gewartet.",
		"The user left the session.":                                                       "Der Benutzer hat die Sitzung verlassen.",
		"The user signed out, or was signed out.":                                          "Der Benutzer hat sich abgemeldet oder wurde abgemeldet.",
		"A change of the identity provider signed all users out.":                          "Eine Änderung des Anbieters hat alle Benutzer abgemeldet.",
		"A change of grants or settings removed the user's access.":                        "Eine Änderung der Berechtigungen oder Einstellungen hat dem Benutzer den Zugriff entzogen.",
		"The user's network is no longer allowed.":                                         "Das Netzwerk des Benutzers ist nicht mehr zugelassen.",
		"The engine was removed.":                                                          "Die Engine wurde entfernt.",
		"The document's home moved to another node.":                                       "Das Dokument hat einen anderen Heimatknoten erhalten.",
		"The agent stopped.":                                                               "Der Agent wurde beendet.",
		"The engine refused connections, or its machine was unreachable.":                  "Die Engine hat Verbindungen abgelehnt, oder ihr Rechner war nicht erreichbar.",
		"The engine was overloaded or failing, and the user loaded a page.":                "Die Engine war überlastet oder fehlerhaft, und der Benutzer lud eine Seite.",
		"The engine had stopped responding, and the user loaded a page.":                   "Die Engine antwortete nicht mehr, und der Benutzer lud eine Seite.",
		"The engine was unhealthy, draining or full, and could not take the session back.": "Die Engine war gestört, lief aus oder war voll und konnte die Sitzung nicht wieder aufnehmen.",
		"The engine's node left the cluster or did not respond.":                           "Der Knoten der Engine hat den Cluster verlassen oder nicht geantwortet.",
		"The usage pass expired, and no other was free.":                                   "Der Nutzungspass ist abgelaufen, und kein anderer war frei.",
		"The client or the engine sent an invalid WebSocket frame.":                        "Der Client oder die Engine hat einen ungültigen WebSocket-Frame gesendet.",
		"The client or the engine stopped accepting data.":                                 "Der Client oder die Engine hat keine Daten mehr angenommen.",
		"The sign-in expired.":                                                             "Die Anmeldung ist abgelaufen.",
		"The token expired, and the session had not sent a newer one.":                     "Das Token ist abgelaufen, und die Sitzung hatte kein neueres gesendet.",
		"The session reached its maximum lifetime.":                                        "Die Sitzung hat ihre maximale Lebensdauer erreicht.",
		"The session was idle for too long.":                                               "Die Sitzung war zu lange inaktiv.",
		"The user sent nothing on the WebSocket for too long.":                             "Der Benutzer hat zu lange nichts über den WebSocket gesendet.",
		"The engine sent nothing on the event stream for too long.":                        "Die Engine hat zu lange nichts über den Ereignisstrom gesendet.",
	}
}
