// Package traffic tests migrations of a Postgres database while a released service is using it.
package traffic
