import(new URL("ring.js", location)).then(({ ringView }) => {
  const ring = ringView();
  document.body.append(ring.element);
  const servers = Array.from({ length: 30 }, (_, number) => ({ number, state: "running" }));
  const began = performance.now();
  for (let turn = 0; turn < 10; turn++) {
    const tablets = Array.from({ length: 1024 }, (_, id) => {
      const voters = [0, 7, 19].map((apart) => (id + turn + apart) % 30);
      return { id, slots: [id * 16, 16], leader: voters[0], voters, learners: [] };
    });
    ring.draw({ servers, tablets });
    ring.element.getBoundingClientRect();
  }
  return { paths: ring.element.querySelectorAll("path").length, ms: (performance.now() - began) / 10 };
});
