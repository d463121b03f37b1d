// Package folder manages one node's replica of a library on disk. It is a plain folder that engines read, with usher's own files
// below .usher.
//
//	FOLDER/sales/eu.qvw             the current version of a file
//	FOLDER/.usher/library           the marker, which names the library that owns the folder (JSON)
//	              index.db          the installed versions, by path and by content (bbolt)
//	              updating          the directories that are being updated; see Folder.MarkUpdating
//	              locks             see package doclock
//	              incoming/CONTENT  content that has been received but not installed yet
//	              swap/N            the new file before an exchange, and the old file after it
//	              past/CONTENT      past versions
//	              blocks/CONTENT    the block hashes of a large version
//	              aside/TIME/PATH   files from other programs that were in the way of a version
//	              undone/TIME/PATH  files that a failed run has written
//
// A new version is installed by exchanging it atomically with the old one (renameat2), so readers always see a complete file. The
// displaced file is examined afterwards, so nothing that another program wrote is ever lost. The index records each exchange
// beforehand. After a crash, the files left in swap are identified by their content.
//
// The files of one change are prepared in swap first, and then exchanged in one pass, which the next start finishes after a crash.
package folder
