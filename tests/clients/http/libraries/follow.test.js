// Prints the events of a stream, one to a line: `node follow.test.js URL`.
const { EventSource } = require("eventsource");

const source = new EventSource(process.argv[2]);
for (const name of ["reset", "key", "ready", "change"]) {
  source.addEventListener(name, (event) => console.log(name, event.data));
}
// The library's wait before it reconnects does not keep a process alive.
setInterval(() => {}, 60_000);
