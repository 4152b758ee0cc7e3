"use client";
import dynamic from "next/dynamic";
import { useActionState, useEffect, useState } from "react";
import { order } from "./actions";
import { VERSION } from "./version";

const Chart = dynamic(() => import("./chart"));

export default function Shop() {
  const [alive, setAlive] = useState(false);
  const [open, setOpen] = useState(false);
  const [answer, action] = useActionState(order, null);
  useEffect(() => setAlive(true), []);
  return (
    <div>
      {alive && <p id="alive">client {VERSION}</p>}
      <button id="lazy" onClick={() => setOpen(true)}>Show the chart</button>
      {open && <Chart />}
      <form action={action}>
        <input id="item" name="item" defaultValue="tea" />
        <button id="order">Order</button>
      </form>
      {answer && <p id="ordered">{answer}</p>}
    </div>
  );
}
