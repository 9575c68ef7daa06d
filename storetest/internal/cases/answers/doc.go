// Package answers has the cases of messages that are handled once: their answers, and the consumers that store them. It opens the
// store with package session.
package answers
