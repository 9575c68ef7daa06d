// Package errtext makes the texts of errors. It adds what to do to an error that only says what is wrong, and takes out
// of a user's error what must not be stored or logged, such as a secret or personal data.
package errtext
