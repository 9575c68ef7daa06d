// Package story tells what has happened to a record and to all that belongs to it, and judges the whole in one sentence.
//
// A teller gathers the items and the entries (the files tell*.go). A history explains the steps of a flow (flow*.go), and a judge
// finds the verdict (verdict*.go). It only reads, and takes its items from package record. Its caller chooses the records.
package story
