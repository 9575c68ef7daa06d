// Package jobprune deletes what retention no longer keeps of jobs and flows: their payloads, their steps, and at last their ids.
// Package prune decides when. The top of prune.go says what stays, and that of children.go how a flow and its children go.
package jobprune
