// Package random has the cases that send random histories to the store and to the model, and the generator of their requests. It
// opens the store with package session.
package random
