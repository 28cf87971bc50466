import(new URL("commands.js", location)).then((it) => ({
  links: [
    "restart 10.0.0.3 (power off and on); if it is lost: replace -n c0 --no 2 --address HOST:PORT",
    "upgrade -n c0, then deploy -n c0 --config-only",
    "restart cluster -n c0 --no 2",
    "restart cluster -n c0 --rolling",
    "modify config -c c0 round_trip_ms=40",
    "rescue -n c0 --no 2 --dry-run",
    "check the network of 10.0.0.3",
  ].map((advice) => it.adviceLinks(advice).map((link) => decodeURIComponent(link.hash))),
  quoted: it.formOf(`backup create --cluster c0 '--name=-b' --description "it's \\"new\\""`).values,
}));
