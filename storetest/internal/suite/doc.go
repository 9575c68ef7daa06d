// Package suite says what a case is: its harness, its needs, its clock and its chance, and the guard that turns a panic or a hang
// into a failure. It knows no case and no request, and imports no other package of the suite.
package suite
