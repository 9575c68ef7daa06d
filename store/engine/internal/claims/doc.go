// Package claims leases due jobs to workers. It also tells a worker which of its jobs were cancelled, and which due jobs its claims
// have left. The rules are in package occurrence/rules.
package claims
