// Package conversion has only tests. They convert databases that the code of release 72a88a7 has written.
package conversion
