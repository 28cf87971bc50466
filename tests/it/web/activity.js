import(new URL("activity.js", location)).then(({ activityCards }) => {
  const [key, namespace, client] = ["<img src=x>", "app", "10.0.0.5:41234"];
  const cards = activityCards({
    slow_commands: [{ slave: 0, at_ms: 0, took_us: 23000, command: "LRANGE", key, namespace, client }],
    hot_keys: [{ key, namespace, requests_per_s: 1200 }],
    big_keys: [],
    busy_clients: [{ slave: 0, client, name: "", requests_per_s: 900, bytes_per_s: 2048 }],
  });
  const place = document.createElement("div");
  place.append(...cards);
  // The sixth cell is the last one that does not depend on the time zone.
  return [...place.querySelectorAll("section")].map((card) =>
    [...card.querySelectorAll("td, p")]
      .slice(0, 6)
      .map((cell) => cell.textContent)
      .join("|"),
  );
});
