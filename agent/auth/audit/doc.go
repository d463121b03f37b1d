// Package audit keeps who signed in at this node, opened documents and was refused, in a file a day.
//
//	door ── Add ──► queue ── once a second at most ──► 2030-01-02.jsonl ──► Find ──► admin API of any node
//
// Add only notes a record: whoever serves a user waits for no disk. Run appends what has come together, in one write that it
// syncs. So a power cut costs the last second at most, and the file of the day ends in half a line, which is cut off before
// the next one is written.
//
// A line is one JSON object. Its time is the first thing in it, always as long, and later than that of the line before: when
// the clock was set back, records take the last time until it is reached again. So Find needs to read only the part of a file
// that it was asked for, and a time says how far a reader has come.
//
// Nobody can push out what others did: a day may fill an eighth of the space, and what comes then is only counted. A record
// of kind Lost says how much is missing.
package audit
