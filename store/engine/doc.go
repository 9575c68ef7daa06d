// Package engine carries out the requests of all domains on any database: it reads the
// records that a request depends on, asks a rule, and writes the rule's plan. The
// database is a [driver.Driver], which knows none of the domains.
//
// It is for authors of backends. A backend embeds a [Store], and a [Tx] in its
// transactions.
//
// The domains, such as [Owners] and [Queues], are aliases of types in the packages below internal.
package engine
