// Package audit records the sign-ins, opened documents, denied requests and endings on this node, in one file per day.
//
//	door ── Add ──► queue ── at most once a second ──► 2030-01-02.jsonl ──► Find ──► admin API of any node
//
// Add only queues a record, so requests never wait for the disk. Run appends the queued records in one write and syncs it. A power
// failure therefore loses at most the last second. It may leave a partial line, which is truncated before the next write.
//
// Each line is a JSON object that starts with a fixed-width timestamp. Timestamps increase strictly: if the clock is set back,
// records get times just after the previous one until the clock catches up. Find can therefore seek to the requested period, and a
// timestamp can serve as a cursor.
//
// A flood of requests cannot push out older records. One day may use an eighth of the space, and further records are only counted.
// A record of kind Lost says how many are missing. Endings are recorded only while half of the day's space is free.
package audit
