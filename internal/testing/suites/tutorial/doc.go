// Package tutorial follows docs/tutorial.md as a reader does: it writes the files, applies the changes, runs the commands, and
// compares what they print with the page. The page is the only copy of that code.
package tutorial
