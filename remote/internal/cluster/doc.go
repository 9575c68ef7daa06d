// Package cluster runs countersign-server and other programs as processes, for the tests in chaos and faults.
package cluster
