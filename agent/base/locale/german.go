package locale

// german returns the translations that this package uses to format numbers, dates and times.
func german() map[string]string {
	return map[string]string{
		",": ".", ".": ",",
		"yesterday": "gestern", "today": "heute", "tomorrow": "morgen", "now": "jetzt",
		"%s ago": "vor %s", "in %s": "in %s", "%s days ago": "vor %s Tagen", "in %s days": "in %s Tagen",
		"1 day": "1 Tag", "%s days": "%s Tage", "%d h %d min": "%d Std. %d Min.", "%d h": "%d Std.", "%d min": "%d Min.", "%d s": "%d s", "%d ms": "%d ms",
		"%d %s":  "%d. %s",
		"Monday": "Montag", "Tuesday": "Dienstag", "Wednesday": "Mittwoch", "Thursday": "Donnerstag", "Friday": "Freitag", "Saturday": "Samstag", "Sunday": "Sonntag",
		"Mon": "Mo", "Tue": "Di", "Wed": "Mi", "Thu": "Do", "Fri": "Fr", "Sat": "Sa", "Sun": "So",
		"January": "Januar", "February": "Februar", "March": "März", "April": "April", "May": "Mai", "June": "Juni",
		"July": "Juli", "August": "August", "September": "September", "October": "Oktober", "November": "November", "December": "Dezember",
	}
}
