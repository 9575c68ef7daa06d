package reserved

// Application stands in the place of an operator's name if the user's own code has cancelled a job.
const Application = "countersign:application"
