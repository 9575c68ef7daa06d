// Package longpoll lets the waiting claims of remote workers share their polls, so that a thousand idle workers cost the database no more
// than a few. Begin with [Room].
package longpoll
