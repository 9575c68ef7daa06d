// Package logging stands between the runners and the user's logger. [Redacted] keeps the tokens in URLs out of all
// lines, and a [Context] gives the lines about a failure the context that the user's function had.
package logging
